//! Models as their frameworks write them (`fixtures/make.py`), and files that were made to do harm.

use super::content::{Content, recognise};
use super::*;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// Repeats a text for ever: whoever reads it returns only if it has a bound.
struct Endless(std::iter::Cycle<std::slice::Iter<'static, u8>>);

impl Read for Endless {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len();
        for (slot, byte) in buffer.iter_mut().zip(&mut self.0) {
            *slot = *byte;
        }
        Ok(length)
    }
}

/// Counts what is read of a file.
struct Counted<R> {
    source: R,
    read_bytes: usize,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read_bytes = self.source.read(buffer)?;
        self.read_bytes += read_bytes;
        Ok(read_bytes)
    }
}

impl<R: Seek> Seek for Counted<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.source.seek(to)
    }
}

fn fixture(name: &str) -> Seen {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("src/detect/fixtures")
        .join(name);
    let bytes = std::fs::read(&path).unwrap_or_else(|error| panic!("{name}: {error}"));
    seen(name, &bytes)
}

fn seen(path: &str, bytes: &[u8]) -> Seen {
    Seen {
        path: path.to_owned(),
        size_bytes: bytes.len() as u64,
        content: recognise(&mut Cursor::new(bytes), path).expect("memory can be read"),
    }
}

/// Framework, format and class of a folder.
fn taken_for(files: &[Seen]) -> Result<(Framework, &'static str, Option<String>), Failure> {
    let (chosen, _) = choose(files, None)?;
    let plan = chosen.plan.expect("what is chosen can be loaded");
    Ok((chosen.framework, plan.format, plan.class))
}

#[test]
fn models_are_known_by_their_bytes() {
    let pipeline = Some("sklearn.pipeline.Pipeline");
    for (name, framework, format, class) in [
        (
            "sklearn-protocol-0.pkl",
            Framework::Sklearn,
            "joblib",
            pipeline,
        ),
        (
            "sklearn-protocol-2.pkl",
            Framework::Sklearn,
            "joblib",
            pipeline,
        ),
        (
            "sklearn-protocol-5.pkl",
            Framework::Sklearn,
            "joblib",
            pipeline,
        ),
        ("sklearn.joblib", Framework::Sklearn, "joblib", pipeline),
        (
            "sklearn-zlib.joblib",
            Framework::Sklearn,
            "joblib",
            pipeline,
        ),
        (
            "sklearn-gzip.joblib",
            Framework::Sklearn,
            "joblib",
            pipeline,
        ),
        ("sklearn.skops", Framework::Sklearn, "skops", None),
        ("sklearn.onnx", Framework::Onnx, "onnx", None),
        (
            "xgboost.ubj",
            Framework::Xgboost,
            "ubj",
            Some("xgboost.XGBClassifier"),
        ),
        (
            "xgboost.json",
            Framework::Xgboost,
            "json",
            Some("xgboost.XGBClassifier"),
        ),
        ("lightgbm.txt", Framework::Lightgbm, "text", None),
        ("own-by-value.pkl", Framework::Pickle, "cloudpickle", None),
        ("torch-script.pt", Framework::Pytorch, "torchscript", None),
        (
            "torch-module.pt",
            Framework::Pytorch,
            "state_dict",
            Some("torch.nn.modules.linear.Linear"),
        ),
        (
            "torch-module-before-zip.pt",
            Framework::Pytorch,
            "state_dict",
            Some("torch.nn.modules.linear.Linear"),
        ),
        ("keras.keras", Framework::Tensorflow, "keras", None),
        ("keras.h5", Framework::Tensorflow, "keras", None),
        (
            "saved_model/saved_model.pb",
            Framework::Tensorflow,
            "saved_model",
            None,
        ),
    ] {
        let found =
            taken_for(&[fixture(name)]).unwrap_or_else(|failure| panic!("{name}: {failure}"));
        assert_eq!(
            found,
            (framework, format, class.map(str::to_owned)),
            "{name}"
        );
    }
}

#[test]
fn what_cannot_be_served_is_refused_with_what_would_help() {
    let refused: String = [
        "torch-weights.pt",
        "torch-checkpoint.pt",
        "dict.pkl",
        "own-by-name.pkl",
        "keras.weights.h5",
        "sklearn-xz.joblib",
    ]
    .iter()
    .map(|name| format!("{}\n", choose(&[fixture(name)], None).expect_err(name)))
    .collect();
    insta::assert_snapshot!(refused);
}

#[test]
fn a_pickle_names_the_packages_that_it_needs_and_the_release_that_wrote_it() {
    let plan = |name: &str| {
        let (chosen, _) = choose(&[fixture(name)], None).expect(name);
        chosen.plan.expect(name)
    };
    for name in [
        "sklearn-protocol-5.pkl",
        "sklearn.joblib",
        "sklearn-zlib.joblib",
    ] {
        let plan = plan(name);
        let release = plan.versions.get("scikit-learn").expect(name);
        assert!(release.starts_with("1."), "{name}: {release}");
        assert!(plan.packages.contains("scikit-learn"), "{name}: {plan:?}");
        assert!(!plan.packages.contains("xgboost"), "{name}: {plan:?}");
        assert_eq!(plan.unknown_modules, BTreeSet::new(), "{name}");
    }
    // It stands behind the arrays of the step before it.
    let both = plan("sklearn-with-xgboost.joblib");
    assert!(both.packages.contains("xgboost"), "{both:?}");
}

#[test]
fn the_script_that_defines_a_class_goes_with_its_pickle() {
    let script = seen(
        "train.py",
        b"import x\nclass Other: pass\nclass Doubles(Base):\n    pass\n",
    );
    let files = [fixture("own-by-name.pkl"), script];
    let (chosen, _) = choose(&files, None).expect("it is there");
    let plan = chosen.plan.expect("it can be loaded");
    let source = ("__main__".to_owned(), "train.py".to_owned());
    assert_eq!((plan.format, plan.sources), ("pickle", vec![source]));
}

const CONFIG: &[u8] =
    br#"{"architectures": ["BertForSequenceClassification"], "model_type": "bert"}"#;

#[test]
fn a_folder_of_transformers_is_one_whatever_else_is_in_it() {
    let files = [
        seen("config.json", CONFIG),
        seen("tokenizer.json", b"{}"),
        Seen {
            path: "pytorch_model.bin".to_owned(),
            ..fixture("torch-weights.pt")
        },
        fixture("sklearn.onnx"),
        fixture("keras.h5"),
    ];
    let class = Some("transformers.BertForSequenceClassification".to_owned());
    let found = taken_for(&files).expect("it is one");
    assert_eq!(found, (Framework::Transformers, "save_pretrained", class));
    // Without weights that it can be loaded from, what can be loaded is taken.
    let (chosen, others) =
        choose(&[&files[..2], &files[3..]].concat(), None).expect("there is one");
    assert_eq!(chosen.framework, Framework::Onnx);
    assert_eq!(others.len(), 1, "{others:?}");
    let (asked, _) = choose(&files, Some(Framework::Tensorflow)).expect("it is there too");
    assert_eq!(asked.path(), "keras.h5");
    let elsewhere: Vec<Seen> = files[..3]
        .iter()
        .map(|file| Seen {
            path: format!("best/{}", file.path),
            ..file.clone()
        })
        .collect();
    let (chosen, _) = choose(&elsewhere, None).expect("it is one in a folder too");
    assert_eq!(chosen.path(), "best");
}

#[test]
fn what_a_network_is_for_is_read_off_the_files_beside_it() {
    let of = |architecture: &str, beside: &str| {
        let config = format!(r#"{{"architectures": ["{architecture}"], "model_type": "x"}}"#);
        let weights = Seen {
            path: "pytorch_model.bin".to_owned(),
            ..fixture("torch-weights.pt")
        };
        let files = [seen("config.json", config.as_bytes()), seen(beside, b"{}")];
        let (chosen, _) = choose(&[&files[..], &[weights]].concat(), None).expect("it is one");
        chosen.plan.expect("it can be loaded")
    };
    let embeds = of("BertModel", "modules.json");
    let class = "sentence_transformers.SentenceTransformer";
    assert_eq!(
        (embeds.class.as_deref(), embeds.pipeline),
        (Some(class), None)
    );
    assert!(embeds.packages.contains("sentence-transformers"));
    let pictures = of("ViTForImageClassification", "preprocessor_config.json");
    assert_eq!(pictures.pipeline, Some("image-classification"));
    assert!(pictures.packages.contains("pillow"));
    let answers = of("BertForQuestionAnswering", "tokenizer.json");
    assert_eq!(answers.pipeline, Some("question-answering"));
    assert_eq!(of("BertForQuestionAnswering", "notes.json").pipeline, None);
}

#[test]
fn of_several_files_the_one_called_model_is_meant_and_nobody_guesses_among_others() {
    let named = |path: &str| Seen {
        path: path.to_owned(),
        ..fixture("sklearn.joblib")
    };
    let scaler = fixture("scaler.joblib");
    let (chosen, _) = choose(&[named("a.joblib"), scaler.clone()], None).expect("a scaler is none");
    assert_eq!(chosen.path(), "a.joblib");
    let (chosen, _) =
        choose(&[named("a.joblib"), named("fold/model.joblib")], None).expect("a name");
    assert_eq!(chosen.path(), "fold/model.joblib");
    let refused = choose(&[named("a.joblib"), named("b.joblib")], None).expect_err("two");
    assert!(
        refused.to_string().contains("\"a.joblib\"")
            && refused.to_string().contains("\"b.joblib\"")
    );
    let packed = fixture("sklearn-xz.joblib");
    let (settled, _) = choose(&[packed], Some(Framework::Sklearn)).expect("it was said");
    assert_eq!(settled.framework, Framework::Sklearn);
}

#[test]
fn an_unknown_folder_is_told_what_was_found_and_what_to_do() {
    let files = [
        seen("README.md", b"# A model"),
        seen("weights.gguf", b"GGUF\x03\0\0\0"),
        seen("a\u{1b}[2Jb", b"x"),
        seen("model.safetensors", b"\x02\0\0\0\0\0\0\0{\"a\":1}"),
        seen("train.py", b"class Net: pass"),
    ];
    let refused = choose(&files, None).expect_err("nothing is known");
    assert!(!refused.to_string().contains('\u{1b}'));
    insta::assert_snapshot!(refused);
}

#[test]
fn ten_gigabytes_of_zeros_are_no_model_and_are_not_read() {
    let mut file = tempfile::tempfile().expect("a file");
    file.set_len(10 << 30).expect("a sparse file");
    assert_eq!(
        recognise(&mut file, "model.pt").expect("it is read"),
        Content::Other
    );
    // The same behind the beginning of a zip.
    file.write_all(b"PK\x03\x04").expect("it is written");
    assert_eq!(
        recognise(&mut file, "model.pt").expect("it is read"),
        Content::Other
    );
}

/// A zip whose directory says of its entries what it likes.
fn zip(names: &[&str], size: u32, offset: u32, method: u16) -> Vec<u8> {
    let mut bytes = b"PK\x03\x04".to_vec();
    bytes.resize(30, 0);
    let start = bytes.len() as u32;
    for name in names {
        bytes.extend_from_slice(b"PK\x01\x02");
        bytes.extend_from_slice(&[0; 6]);
        bytes.extend_from_slice(&method.to_le_bytes());
        bytes.extend_from_slice(&[0; 8]);
        bytes.extend_from_slice(&size.to_le_bytes());
        bytes.extend_from_slice(&size.to_le_bytes());
        bytes.extend_from_slice(&(name.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&[0; 12]);
        bytes.extend_from_slice(&offset.to_le_bytes());
        bytes.extend_from_slice(name.as_bytes());
    }
    let length = bytes.len() as u32 - start;
    bytes.extend_from_slice(b"PK\x05\x06");
    bytes.extend_from_slice(&[0xff; 8]);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&start.to_le_bytes());
    bytes.extend_from_slice(&[0, 0]);
    bytes
}

#[test]
fn a_zip_that_promises_terabytes_is_never_unpacked() {
    let torch = ["model/data.pkl", "model/version"];
    // Four gigabytes packed into nothing; an entry beyond the end; one that is its own archive.
    for (size, offset, method) in [(u32::MAX, 0, 8), (u32::MAX - 1, 0, 0), (5, u32::MAX - 1, 0)] {
        let bomb = seen("model.pt", &zip(&torch, size, offset, method));
        choose(&[bomb], None).expect_err("it holds no model");
    }
    let many: Vec<String> = (0..50_000)
        .map(|number| format!("{number}/data.pkl"))
        .collect();
    let names: Vec<&str> = many.iter().map(String::as_str).collect();
    choose(&[seen("model.pt", &zip(&names, 9, 0, 0))], None).expect_err("it holds no model");
}

#[test]
fn an_endless_pickle_is_read_to_a_bound_and_little_of_it_is_kept() {
    let texts = Endless(b"\x8c\x03abc\x94".iter().cycle());
    let found = pickle::scan(&mut BufReader::new(texts)).expect("memory can be read");
    assert!(found.names.is_empty());
    for opcodes in [
        &b"N0"[..],
        b"(",
        b"cos\nsystem\n",
        b"\x8c\x02os\x8c\x06system\x93",
        b"h\x00",
    ] {
        let mut bytes = b"\x80\x04".to_vec();
        bytes.extend(opcodes.iter().cycle().take(opcodes.len() * 1_000));
        match seen("model.pkl", &bytes).content {
            Content::Pickle { pickled, .. } => assert_eq!(pickled.names.len(), 1),
            content => assert_eq!(content, Content::Other),
        }
    }
    // A name for each of many classes.
    let mut bytes = b"\x80\x02".to_vec();
    for number in 0..1_000 {
        write!(bytes, "cmodule{number}\nClass\n").expect("memory");
    }
    let Content::Pickle { pickled, .. } = seen("model.pkl", &bytes).content else {
        panic!("it names classes");
    };
    assert_eq!(pickled.names.len(), 100);
}

#[test]
fn a_length_that_a_pickle_has_not_ends_it() {
    for bytes in [
        &b"\x80\x04\x8e\xff\xff\xff\xff\xff\xff\xff\xff"[..],
        b"\x80\x04X\xff\xff\xff\xffabc",
        b"\x80\x04cos",
        b"\x80\x04\x95",
        b"\x80\x04",
    ] {
        assert_eq!(
            seen("model.pkl", bytes).content,
            Content::Other,
            "{bytes:?}"
        );
    }
}

#[test]
fn gigabytes_of_zeros_in_a_few_bytes_are_unpacked_no_further_than_they_must() {
    let mut packed = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
    // A text of two gigabytes, as its opcode says, of which the zeros begin.
    packed
        .write_all(b"\x80\x04X\x00\x00\x00\x7f")
        .expect("memory");
    for _ in 0..256 {
        packed.write_all(&[0; 1 << 20]).expect("memory");
    }
    let bytes = packed.finish().expect("memory");
    assert!(bytes.len() < 4 << 20, "{}", bytes.len());
    let mut file = Counted {
        source: Cursor::new(&bytes),
        read_bytes: 0,
    };
    let content = recognise(&mut file, "model.joblib").expect("memory can be read");
    assert_eq!(content, Content::Other);
    assert!(file.read_bytes < bytes.len() / 2, "{}", file.read_bytes);
}

#[test]
fn nothing_is_made_of_what_only_begins_like_a_model() {
    for bytes in [
        &b"{\"learner\": 1}"[..],
        b"\x08\x07",
        b"\x08\x07\x12\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
        b"\x1f\x8b",
        b"\x78\x9cnot packed",
        b"x^2 + 1",
        b"",
    ] {
        assert_eq!(
            seen("model.bin", bytes).content,
            Content::Other,
            "{bytes:?}"
        );
    }
    let mut file =
        File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml")).expect("a file");
    file.seek(SeekFrom::End(0)).expect("its end");
    assert_eq!(
        recognise(&mut file, "Cargo.toml").expect("it is read"),
        Content::Other
    );
}
