"""Registers and serves many kinds of models, and compares their HTTP predictions with direct calls.

One process serves them all, because importing the frameworks takes most of the time.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import io
import json
import random
import socket
import threading
import time
import wave

import numpy
import pandas
import pytest
import uvicorn
from agreement import approx_equal, assert_load_model_agrees
from conftest import needing
from serving import registered

from engineersofai_platform import _loading, model
from engineersofai_platform._models import signatures
from engineersofai_platform.server import loading
from engineersofai_platform.server.api.application import application
from engineersofai_platform.server.api.service import Service
from engineersofai_platform.server.backends import question_answering

# The model name that `serving.registered` uses.
NAME = "churn"
KINDS = {}


def kind(*needs):
    """Registers a test case, which returns (model, request rows, expected predictions[, registration options])."""

    def add(make):
        KINDS[make.__name__] = (needs, make)
        return make

    return add


class Url:
    """Serves a model from a thread of this process."""

    def __init__(self, folder, model=None):
        self.folder = str(folder)
        self.service = Service(concurrency=1, max_body_bytes=1 << 24, drift_seconds=0)
        self.service.serve(model or loading.load(str(folder)))
        self.socket = socket.socket()
        self.socket.bind(("127.0.0.1", 0))
        settings = uvicorn.Config(application(self.service), log_level="warning", timeout_graceful_shutdown=1)
        self.server = uvicorn.Server(settings)
        self.thread = threading.Thread(target=self.server.run, args=([self.socket],), daemon=True)
        self.thread.start()
        while not self.server.started:
            assert self.thread.is_alive()
            time.sleep(0.001)

    def request(self, body, path="/predict", method="POST"):
        connection = http.client.HTTPConnection(*self.socket.getsockname(), timeout=120)
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        connection.request(method, path, content)
        reply = connection.getresponse()
        response = json.loads(reply.read())
        connection.close()
        return reply.status, response

    def loaded(self):
        """Loads the served model's files in the same way as `load_model`."""
        return _loading._load(NAME, 1, loading.manifest_of(self.folder), self.folder)

    def close(self):
        self.server.should_exit = True
        self.thread.join()


@pytest.fixture
def serve(tmp_path):
    served = []

    def start(model, **options):
        served.append(Url(registered(tmp_path, model, **options)))
        return served[-1]

    yield start
    for url in served:
        url.close()


PEOPLE = pandas.DataFrame(
    {
        "town": ["ulm", "bern", "ulm", "graz"] * 15,
        "age": [20 + place for place in range(60)],
        "spent": [1.5 * place for place in range(60)],
        "said": ["a good film", "bad", "good", "a bad bad film"] * 15,
    }
)
STAYS = ["stays" if age < 50 else "leaves" for age in PEOPLE["age"]]
NUMBERS = PEOPLE[["age", "spent"]]
ROWS = [{"age": 25, "spent": 7.5}, {"age": 75, "spent": 80.0}]


def request_table(rows=ROWS):
    return pandas.DataFrame(rows)


@kind()
def sklearn_classifier():
    from sklearn.linear_model import LogisticRegression

    model = LogisticRegression(max_iter=1000).fit(NUMBERS, STAYS)
    return model, ROWS, model.predict(request_table())


@kind()
def sklearn_regressor_of_an_array():
    from sklearn.linear_model import LinearRegression

    model = LinearRegression().fit(NUMBERS.to_numpy(), NUMBERS["age"] * 2.5)
    rows = [[25, 7.5], [75, 80]]
    return model, rows, model.predict(numpy.array(rows))


@kind()
def sklearn_pipeline_of_columns():
    from sklearn.compose import make_column_transformer
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler

    columns = make_column_transformer(
        (OneHotEncoder(), ["town"]), (StandardScaler(), ["age"]), (TfidfVectorizer(), "said")
    )
    model = make_pipeline(columns, LogisticRegression(max_iter=1000)).fit(PEOPLE, STAYS)
    # Requests may omit a training column that the model does not use.
    rows = [{"town": "ulm", "age": 20, "said": "bad"}, {"town": "graz", "age": 78, "said": "good"}]
    return model, rows, model.predict(request_table(rows))


@kind()
def sklearn_pipeline_that_fills_what_is_missing():
    from sklearn.compose import make_column_transformer
    from sklearn.ensemble import RandomForestRegressor
    from sklearn.impute import SimpleImputer
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OrdinalEncoder

    towns = PEOPLE["town"].where(PEOPLE.index % 7 > 0, numpy.nan).astype(object)
    known = pandas.DataFrame({"town": towns, "age": PEOPLE["age"].where(PEOPLE.index % 5 > 0)})
    words = make_pipeline(SimpleImputer(strategy="most_frequent"), OrdinalEncoder())
    columns = make_column_transformer((words, ["town"]), (SimpleImputer(), ["age"]))
    model = make_pipeline(columns, RandomForestRegressor(10, random_state=0)).fit(known, PEOPLE["spent"])
    rows = [{"town": None, "age": 25}, {"town": "bern", "age": None}]
    table = pandas.DataFrame({"town": numpy.array([numpy.nan, "bern"], dtype=object), "age": [25, numpy.nan]})
    return model, rows, model.predict(table)


@kind()
def sklearn_fractions_of_whole_numbers():
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline

    people = PEOPLE[["age"]].assign(rooms=PEOPLE.index % 4)
    model = make_pipeline(SimpleImputer(), LinearRegression()).fit(people, PEOPLE["spent"])
    rows = [{"age": 30.5, "rooms": 3}, {"age": 30, "rooms": None}]
    return model, rows, model.predict(request_table(rows)), {"example": people[:3]}


@kind()
def sklearn_true_and_false():
    """Fitted on numbers and booleans. The model records only the column names."""
    from sklearn.linear_model import LinearRegression

    people = PEOPLE[["age"]].assign(is_new=PEOPLE.index % 3 == 0)
    model = LinearRegression().fit(people, PEOPLE["spent"] * (1 + people["is_new"]))
    rows = [{"age": 30, "is_new": True}, {"age": 30, "is_new": False}]
    return model, rows, model.predict(request_table(rows))


@kind()
def sklearn_search_of_a_text_pipeline():
    from sklearn.feature_extraction.text import CountVectorizer
    from sklearn.model_selection import GridSearchCV
    from sklearn.naive_bayes import MultinomialNB
    from sklearn.pipeline import make_pipeline

    kinds = [text.count("bad") for text in PEOPLE["said"]]
    search = GridSearchCV(make_pipeline(CountVectorizer(), MultinomialNB()), {"multinomialnb__alpha": [0.1, 1.0]}, cv=2)
    model = search.fit(PEOPLE["said"], kinds)
    rows = ["good good", "bad bad"]
    return model, rows, model.predict(rows)


@kind()
def sklearn_cluster():
    from sklearn.cluster import KMeans

    model = KMeans(2, n_init=1, random_state=0).fit(NUMBERS)
    return model, ROWS, model.predict(request_table())


@kind()
def sklearn_outliers():
    from sklearn.ensemble import IsolationForest

    model = IsolationForest(n_estimators=10, random_state=0).fit(NUMBERS)
    rows = [*ROWS, {"age": -900, "spent": 9e6}]
    return model, rows, model.predict(request_table(rows))


@kind()
def sklearn_several_outputs():
    from sklearn.tree import DecisionTreeRegressor

    model = DecisionTreeRegressor().fit(NUMBERS, numpy.stack([NUMBERS["age"], NUMBERS["spent"] / 7], axis=1))
    return model, ROWS, model.predict(request_table())


@kind()
def sklearn_several_labels():
    from sklearn.multioutput import MultiOutputClassifier
    from sklearn.tree import DecisionTreeClassifier

    wanted = numpy.array([STAYS, PEOPLE["town"]], dtype=object).T
    model = MultiOutputClassifier(DecisionTreeClassifier()).fit(NUMBERS, wanted)
    return model, ROWS, model.predict(request_table())


@kind()
def sklearn_preparation():
    from sklearn.preprocessing import MinMaxScaler

    model = MinMaxScaler().fit(NUMBERS)
    return model, ROWS, model.transform(request_table())


@kind()
def sklearn_categories():
    from sklearn.ensemble import HistGradientBoostingClassifier

    people = PEOPLE[["age"]].assign(town=PEOPLE["town"].astype("category"))
    model = HistGradientBoostingClassifier(max_iter=5, categorical_features=[1]).fit(people, STAYS)
    rows = [{"age": 30, "town": "bern"}, {"age": 70, "town": "ulm"}]
    table = request_table(rows).astype({"town": people["town"].dtype})
    return model, rows, model.predict(table), {"example": people[:3]}


@kind("xgboost")
def xgboost_classifier():
    import xgboost

    model = xgboost.XGBClassifier(n_estimators=5).fit(NUMBERS, [int(stays == "stays") for stays in STAYS])
    return model, ROWS, model.predict(request_table())


@kind("xgboost")
def xgboost_own_objective():
    import xgboost

    def squared(wanted, given):
        return given - wanted, numpy.ones_like(given)

    model = xgboost.XGBRegressor(n_estimators=5, objective=squared, base_score=0.0).fit(NUMBERS, NUMBERS["spent"])
    return model, ROWS, model.predict(request_table())


@kind("xgboost")
def xgboost_categories():
    import xgboost

    people = PEOPLE[["age"]].assign(town=PEOPLE["town"].astype("category"))
    model = xgboost.XGBRegressor(n_estimators=5, enable_categorical=True).fit(people, PEOPLE.index % 4)
    rows = [{"age": 30, "town": "bern"}, {"age": 30, "town": "ulm"}, {"age": 30, "town": "graz"}]
    return (
        model,
        rows,
        model.predict(request_table(rows).astype({"town": people["town"].dtype})),
        {"example": people[:3]},
    )


@kind("xgboost")
def xgboost_booster():
    import xgboost

    matrix = xgboost.DMatrix(NUMBERS, label=NUMBERS["spent"])
    model = xgboost.train({"max_depth": 2}, matrix, num_boost_round=5)
    return model, ROWS, model.predict(xgboost.DMatrix(request_table()))


@kind("lightgbm")
def lightgbm_classifier():
    import lightgbm

    # A constant column does not appear in the trees, but its categories are still stored.
    people = pandas.DataFrame({"land": ["de"] * 60, "age": PEOPLE["age"], "town": PEOPLE["town"]})
    people = people.astype({"land": "category", "town": "category"})
    model = lightgbm.LGBMClassifier(n_estimators=5, min_child_samples=2, verbose=-1).fit(people, STAYS)
    rows = [{"land": "de", "age": 30, "town": "bern"}, {"land": "de", "age": 70, "town": "ulm"}]
    return model, rows, model.predict(request_table(rows).astype(people.dtypes))


def _squared(wanted, given):
    return given - wanted, numpy.ones_like(given)


@kind("lightgbm")
def lightgbm_regressor_with_its_own_objective():
    import lightgbm

    model = lightgbm.LGBMRegressor(n_estimators=5, min_child_samples=2, objective=_squared, verbose=-1)
    model.fit(NUMBERS, NUMBERS["spent"])
    return model, ROWS, model.predict(request_table())


@kind("lightgbm")
def lightgbm_classifier_with_its_own_objective():
    import lightgbm

    model = lightgbm.LGBMClassifier(n_estimators=5, min_child_samples=2, objective=_squared, verbose=-1)
    model.fit(NUMBERS, [int(stays == "stays") for stays in STAYS])
    return model, ROWS, model.predict(request_table())


@kind("lightgbm")
def lightgbm_booster():
    import lightgbm

    retained = lightgbm.Dataset(NUMBERS.rename(columns={"spent": "spent in all"}), NUMBERS["spent"])
    model = lightgbm.train({"min_data_in_leaf": 2, "verbose": -1}, retained, 5)
    rows = [{"age": row["age"], "spent in all": row["spent"]} for row in ROWS]
    return model, rows, model.predict(request_table(rows))


@kind("catboost")
def catboost_categories():
    import catboost

    options = {"iterations": 5, "verbose": 0, "allow_writing_files": False}
    model = catboost.CatBoostClassifier(cat_features=["town"], **options).fit(PEOPLE[["age", "town"]], STAYS)
    rows = [{"age": 30, "town": "bern"}, {"age": 70, "town": "ulm"}]
    return model, rows, model.predict(request_table(rows))


@kind("onnx", "onnxruntime")
def onnx_graph():
    from onnx import TensorProto, helper

    weights = helper.make_tensor("weights", TensorProto.FLOAT, [2, 1], [2.0, 3.0])
    rows, sums = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, ["n", size]) for name, size in (("rows", 2), ("sums", 1))
    )
    graph = helper.make_graph(
        [helper.make_node("MatMul", ["rows", "weights"], ["sums"])], "g", [rows], [sums], [weights]
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 13)], ir_version=8)
    return model, [[1, 2], [3, 4.5]], [[8.0], [19.5]]


@model
class Ages:
    """Takes and returns a DataFrame."""

    def predict(self, table):
        return pandas.DataFrame({"born": 2020 - table["age"], "is_old": table["age"] > 50})


@kind()
def own_class_of_tables():
    rows = [{"age": 30}, {"age": 70}]
    return Ages(), rows, {"born": [1990, 1950], "is_old": [False, True]}, {"example": PEOPLE[["age"]]}


@model
class Question:
    """Takes a single record instead of a list."""

    def predict(self, record):
        return {"text": record["question"].upper(), "words": len(record["question"].split())}


@kind()
def own_class_of_one_record():
    rows = [{"question": "who is it"}, {"question": "why"}]
    wanted = [{"text": "WHO IS IT", "words": 3}, {"text": "WHY", "words": 1}]
    return Question(), rows, wanted, {"example": {"question": "what"}}


def doubled(rows):
    """A plain function used as a model."""
    return [2 * row for row in rows]


@kind()
def a_function():
    return doubled, [1.5, 2.0], [3.0, 4.0], {"framework": "pickle"}


@kind("keras")
def keras_layers_of_ones_own():
    import keras

    class Doubles(keras.layers.Layer):
        """A custom layer, which Keras saves only by name."""

        def call(self, rows):
            return rows * 2

    Doubles.__qualname__ = "Doubles"
    globals()["Doubles"] = Doubles
    keras.utils.set_random_seed(0)
    layers = [keras.Input((2,)), Doubles(), keras.layers.Dense(1)]
    model = keras.Sequential(layers)
    model.compile(loss=lambda wanted, given: (wanted - given) ** 2)
    rows = [[1, 2.5], [3, 4]]
    return model, rows, model.predict(numpy.array(rows), verbose=0)


@kind("torch")
def torch_network():
    import torch

    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3), torch.nn.Tanh(), torch.nn.Linear(3, 1))
    rows = [[1, 2.5], [3, 4]]
    return model, rows, answered(model, torch.tensor(rows))


@kind("torch")
def torch_network_of_pictures():
    import torch

    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Conv2d(1, 2, 3), torch.nn.Flatten(), torch.nn.Linear(2 * 26 * 26, 2))
    rows = torch.rand(2, 1, 28, 28)
    return model, rows.tolist(), answered(model, rows)


@kind("torch")
def torch_script():
    import torch

    torch.manual_seed(0)
    model = torch.jit.trace(torch.nn.Linear(2, 2), torch.zeros(1, 2))
    rows = [[1, 2.5], [3, 4]]
    return model, rows, answered(model, torch.tensor(rows))


@kind("torch")
def torch_exported():
    import torch

    torch.manual_seed(0)
    sizes = ({0: torch.export.Dim("rows")},)
    model = torch.export.export(torch.nn.Linear(2, 2), (torch.zeros(3, 2),), dynamic_shapes=sizes)
    rows = [[1, 2.5], [3, 4]]
    return model, rows, answered(model.module(), torch.tensor(rows))


def answered(model, rows):
    import torch

    with torch.no_grad():
        return (model.eval() if type(model).__name__ != "GraphModule" else model)(rows)


TEXTS = ["a good film", "bad", "a bad bad film"]


def bert(kind, **options):
    """A small network with random weights, wide enough to tell one text from another, and its tokenizer."""
    import torch
    import transformers

    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = transformers.BertConfig(vocab_size=len(WORDS), initializer_range=1.0, **sizes, **options)
    return getattr(transformers, kind)(config).eval(), bert_tokenizer()


WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "a", "good", "bad", "film", *(f"word{n}" for n in range(40))]


def bert_tokenizer():
    import tempfile

    import transformers

    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        file.write("\n".join(WORDS))
        file.flush()
        return transformers.BertTokenizerFast(file.name, model_max_length=64)


def logits_of(model, tokenizer, texts=TEXTS):
    import torch

    with torch.no_grad():
        return model(**tokenizer(texts, padding=True, return_tensors="pt")).logits


@kind("torch", "transformers")
def transformers_classes():
    model, tokenizer = bert("BertForSequenceClassification", id2label={0: "dislikes", 1: "likes"})
    scores = logits_of(model, tokenizer).softmax(dim=1)
    wanted = [{"label": model.config.id2label[int(row.argmax())], "score": float(row.max())} for row in scores]
    return model, TEXTS, wanted, {"tokenizer": tokenizer}


@kind("torch", "transformers")
def transformers_a_number():
    model, tokenizer = bert("BertForSequenceClassification", num_labels=1)
    return model, TEXTS, logits_of(model, tokenizer)[:, 0], {"tokenizer": tokenizer}


@kind("torch", "transformers")
def transformers_several_classes_at_once():
    labels = {0: "long", 1: "dull"}
    model, tokenizer = bert("BertForSequenceClassification", id2label=labels, problem_type="multi_label_classification")
    rows = [
        [{"label": labels[place], "score": float(score)} for place, score in enumerate(row)]
        for row in logits_of(model, tokenizer).sigmoid()
    ]
    wanted = [sorted(row, key=lambda item: -item["score"]) for row in rows]
    return model, TEXTS, wanted, {"tokenizer": tokenizer}


@kind("torch", "transformers")
def transformers_pipeline_with_every_class():
    import transformers

    model, tokenizer = bert("BertForSequenceClassification", id2label={0: "no", 1: "yes", 2: "maybe"})
    pipeline = transformers.pipeline("text-classification", model=model, tokenizer=tokenizer, top_k=None, device="cpu")
    return pipeline, TEXTS, pipeline(TEXTS)


@kind("torch", "transformers")
def transformers_pipeline_with_joined_words():
    import transformers

    model, tokenizer = bert("BertForTokenClassification", id2label={0: "O", 1: "B-X", 2: "I-X"})
    options = {"tokenizer": tokenizer, "aggregation_strategy": "simple", "device": "cpu"}
    pipeline = transformers.pipeline("token-classification", model=model, **options)
    return pipeline, TEXTS, pipeline(TEXTS)


@kind("torch", "transformers")
def transformers_names_in_texts():
    import transformers

    model, tokenizer = bert("BertForTokenClassification")
    pipeline = transformers.pipeline("token-classification", model=model, tokenizer=tokenizer, device="cpu")
    return model, TEXTS, pipeline(TEXTS), {"tokenizer": tokenizer}


@kind("torch", "transformers")
def transformers_questions():
    import transformers

    model, tokenizer = bert("BertForQuestionAnswering")
    # A context that is longer than one window, with a repeated word.
    row = {"question": "good film", "context": " ".join(["a good bad film", *WORDS[9:]])}
    own = question_answering.make_answerer(model, tokenizer)(**row)
    try:
        pipeline = transformers.pipeline("question-answering", model=model, tokenizer=tokenizer, device="cpu")
    except KeyError:
        # Transformers 5 has no question-answering pipeline, so register the model and tokenizer instead.
        return model, [row], [own], {"tokenizer": tokenizer}
    assert approx_equal(own, pipeline(**row)), (own, pipeline(**row))
    return pipeline, [row], [pipeline(**row)]


@kind("torch", "transformers")
def transformers_generator():
    import torch
    import transformers

    torch.manual_seed(0)
    sizes = {"n_embd": 16, "n_layer": 1, "n_head": 2, "n_positions": 64, "vocab_size": len(WORDS)}
    config = transformers.GPT2Config(initializer_range=1.0, bos_token_id=2, eos_token_id=None, pad_token_id=0, **sizes)
    model, tokenizer = transformers.GPT2LMHeadModel(config).eval(), bert_tokenizer()
    options = {"tokenizer": tokenizer, "max_new_tokens": 4, "do_sample": False, "device": "cpu"}
    pipeline = transformers.pipeline("text-generation", model=model, **options)
    texts = ["a good", "film", "a bad bad film"]
    return pipeline, texts, [pipeline(text) for text in texts]


@kind("torch", "transformers")
def transformers_half_precision():
    import torch

    model, tokenizer = bert("BertForSequenceClassification", num_labels=1)
    model = model.to(torch.bfloat16)
    return model, TEXTS, logits_of(model, tokenizer)[:, 0].float(), {"tokenizer": tokenizer}


@kind("torch", "transformers")
def transformers_chats():
    """Rows can be conversations if the tokenizer has a chat template."""
    pipeline, _, _ = transformers_generator()
    pipeline.tokenizer.chat_template = "{% for one in messages %}{{ one['content'] }} {% endfor %}"
    chats = [[{"role": "user", "content": text}] for text in ("a good", "film")]
    return pipeline, chats, [pipeline(chat) for chat in chats]


def vision(kind):
    import torch
    import transformers

    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = transformers.ViTConfig(image_size=32, patch_size=16, initializer_range=1.0, **sizes)
    processor = transformers.ViTImageProcessor(size={"height": 32, "width": 32})
    return getattr(transformers, kind)(config).eval(), processor


def red_picture():
    """Returns a red image, as a PIL object and as base64."""
    import PIL.Image

    red = PIL.Image.new("RGB", (40, 40), (200, 10, 10))
    packed = io.BytesIO()
    red.save(packed, "PNG")
    return red, base64.b64encode(packed.getvalue()).decode()


@kind("torch", "transformers", "PIL")
def transformers_pictures():
    import transformers

    model, processor = vision("ViTForImageClassification")
    red, packed = red_picture()
    pipeline = transformers.pipeline("image-classification", model=model, image_processor=processor, device="cpu")
    return model, [packed], [pipeline(red)], {"tokenizer": processor}


@kind("torch", "transformers", "PIL")
def transformers_states_of_pictures():
    import torch

    model, processor = vision("ViTModel")
    red, packed = red_picture()
    with torch.no_grad():
        states = model(**processor([red], return_tensors="pt")).last_hidden_state
    return model, [packed], states, {"tokenizer": processor}


@kind("torch", "transformers")
def transformers_sound():
    import torch
    import transformers

    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    layers = {"conv_dim": (8, 8), "conv_kernel": (10, 3), "conv_stride": (5, 2), "num_conv_pos_embeddings": 16}
    config = transformers.Wav2Vec2Config(num_conv_pos_embedding_groups=2, initializer_range=1.0, **sizes, **layers)
    model = transformers.Wav2Vec2ForSequenceClassification(config).eval()
    extractor = transformers.Wav2Vec2FeatureExtractor()
    samples = (numpy.sin(numpy.arange(1600) / 20) * 8000).astype("<i2")
    packed = io.BytesIO()
    with wave.open(packed, "wb") as file:
        file.setnchannels(1)
        file.setsampwidth(2)
        file.setframerate(16_000)
        file.writeframes(samples.tobytes())
    pipeline = transformers.pipeline("audio-classification", model=model, feature_extractor=extractor, device="cpu")
    wanted = [pipeline({"raw": samples.astype("float32") / 32768, "sampling_rate": 16_000})]
    return model, [base64.b64encode(packed.getvalue()).decode()], wanted, {"tokenizer": extractor}


@kind("torch", "transformers", "peft")
def peft_adapter():
    import peft
    import torch

    model, tokenizer = bert("BertForSequenceClassification", num_labels=1)
    config = peft.LoraConfig(task_type="SEQ_CLS", target_modules=["query", "value"], r=2)
    model = peft.get_peft_model(model, config)
    for name, parameter in model.named_parameters():
        if "lora_B" in name or "modules_to_save" in name:
            torch.nn.init.normal_(parameter)
    return model, TEXTS, logits_of(model.eval(), tokenizer)[:, 0], {"tokenizer": tokenizer}


@kind("torch", "sentence_transformers")
def sentence_embeddings():
    import tempfile

    import sentence_transformers
    from sentence_transformers import models

    network, tokenizer = bert("BertModel")
    with tempfile.TemporaryDirectory() as folder:
        network.save_pretrained(folder)
        tokenizer.save_pretrained(folder)
        words = models.Transformer(folder)
    parts = [words, models.Pooling(words.get_word_embedding_dimension())]
    model = sentence_transformers.SentenceTransformer(modules=parts, device="cpu")
    return model, TEXTS, model.encode(TEXTS)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("name", [needing(name, *needs) for name, (needs, _) in KINDS.items()])
def test_served_predictions_match_direct_predictions(serve, name):
    _, make = KINDS[name]
    model, rows, wanted, *options = make()
    url = serve(model, **(options[0] if options else {}))
    assert url.service.model.warm_up_error is None
    status, reply = url.request(rows)
    assert status == 200, reply
    wanted = signatures.to_jsonable(wanted)
    assert approx_equal(reply["predictions"], wanted), f"{reply['predictions']} instead of {wanted}"
    assert_load_model_agrees(url, rows, random.Random(name))
    # The server's own example must work too.
    status, response = url.request(b"", "/example")
    assert status == 200, response
    inputs = tensors_of(rows, url)
    if not inputs:
        # Skip the tensor request if no tensors can be built, as for a plain function, which has no signature.
        return
    status, response = url.request({"inputs": inputs}, f"/v2/models/{NAME}/infer")
    assert status == 200, response
    # The outputs must match the model's metadata.
    _, described = url.request(b"", f"/v2/models/{NAME}", "GET")
    named = [(item["name"], item["datatype"]) for item in described["outputs"] if item["name"] != "predict_proba"]
    assert [(item["name"], item["datatype"]) for item in response["outputs"]] == named
    values = [read(value) for output in response["outputs"] for value in output["data"]]
    assert approx_equal(flat(values), flat(reply["predictions"])), response["outputs"]


def tensors_of(rows, url):
    """Converts rows to Open Inference Protocol tensors, following the model's metadata."""
    status, response = url.request(b"", f"/v2/models/{NAME}", "GET")
    assert status == 200 and response["outputs"], response
    if not response["inputs"] or isinstance(rows[0], list) and isinstance(rows[0][0], dict):
        # Conversations cannot be sent as tensors.
        return []
    if isinstance(rows[0], dict) and len(response["inputs"]) > 1:
        # Replace spaces in column names with underscores, as LightGBM does.
        rows = [{name.replace(" ", "_"): value for name, value in row.items()} for row in rows]
        columns = [(item, [row.get(item["name"]) for row in rows]) for item in response["inputs"]]
        return [{**item, "shape": [len(rows)], "data": values} for item, values in columns]
    values = numpy.array([list(row.values()) if isinstance(row, dict) else row for row in rows])
    return [{**response["inputs"][0], "shape": list(values.shape), "data": values.ravel().tolist()}]


def flat(value):
    """Flattens a prediction. A record counts as one value."""
    if isinstance(value, dict) and all(isinstance(item, list) for item in value.values()):
        value = list(value.values())
    return [item for part in value for item in flat(part)] if isinstance(value, list) else [value]


def read(value):
    """Decodes a tensor's string element if it is JSON."""
    try:
        return json.loads(value) if isinstance(value, str) else value
    except ValueError:
        return value


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("framework", ["lightgbm", pytest.param("mlflow", marks=pytest.mark.system)])
def test_load_model_matches_server_for_imported_files_without_a_signature(tmp_path, framework):
    trained, rows, _ = lightgbm_booster() if framework == "lightgbm" else sklearn_classifier()
    if framework == "lightgbm":
        trained.save_model(tmp_path / "saved")
    else:
        import mlflow.sklearn

        options = {"input_example": NUMBERS[:2], "pip_requirements": [], "serialization_format": "cloudpickle"}
        mlflow.sklearn.save_model(trained, str(tmp_path / "saved"), **options)
    manifest = {"framework": framework, "format": "files" if framework == "lightgbm" else "mlflow", "path": "saved"}
    (tmp_path / "manifest.json").write_text(json.dumps(manifest))
    with contextlib.closing(Url(tmp_path)) as url:
        assert_load_model_agrees(url, rows, random.Random(0))
