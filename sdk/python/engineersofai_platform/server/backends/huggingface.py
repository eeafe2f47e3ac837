"""Loads Hugging Face models for text, images and audio."""

from __future__ import annotations

import copy
import importlib
import os

from ..._models import introspection
from ..._models.signatures import describe
from ..answering import Predictor
from ..schema import media
from ..schema.columns import InvalidRequest, kind_of
from . import encoders, question_answering
from .bucketing import by_length
from .generation import TextGenerator
from .truncation import TokenLimit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# Batch limits, in texts and in padded characters. Larger batches would need more memory than validation measured. A
# text counts for at most `MAX_TEXT_CHARACTERS`, because models read only a few hundred words.
MAX_BATCH_SIZE, MAX_BATCH_CHARACTERS, MAX_TEXT_CHARACTERS = 64, 16_384, 2_048
AUDIO_TASKS = {"automatic-speech-recognition", "audio-classification", "zero-shot-audio-classification"}
CLASSIFYING_TASKS = {"text-classification", "sentiment-analysis"}
# Tasks that are batched if a probe shows that batching does not change their results.
BATCHABLE_TASKS = {
    *CLASSIFYING_TASKS,
    *("token-classification", "ner", "fill-mask"),
    *("image-classification", "image-feature-extraction"),
}
CHAT = 'a conversation such as [{"role": "user", "content": "..."}]'
# Tasks whose rows are passed to the pipeline as keyword arguments, with a sample row for each.
RECORDS = {
    "question-answering": {"question": "who is it", "context": "it is a good day"},
    "table-question-answering": None,
    "visual-question-answering": {"image": media.IMAGE, "question": "what is it"},
    "document-question-answering": {"image": media.IMAGE, "question": "what is it"},
    "zero-shot-image-classification": {"image": media.IMAGE, "candidate_labels": ["a day", "a night"]},
}


def load(manifest: dict[str, Any], path: str) -> Predictor:
    """Loads a folder written by `save_pretrained`."""
    import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

    device = "cuda" if torch.cuda.is_available() else "cpu"
    name = str(manifest.get("class"))
    # Check for sentence-transformers first: Transformers would load only the first module of such a model.
    if name.startswith("sentence_transformers.") or os.path.exists(os.path.join(path, "modules.json")):
        return _sentence_transformers(name, path, device)
    if os.path.exists(os.path.join(path, "model_index.json")):
        return _diffusers(path, device)
    import transformers  # type: ignore[import-not-found, import-untyped, unused-ignore]

    task = manifest.get("pipeline")
    adapter = os.path.join(path, "adapter")
    if task and not os.path.isdir(adapter):
        pipeline = transformers.pipeline(task, model=path, device=device, **_precision(path, device))
        restore(pipeline, manifest.get("pipeline_options") or {})
        return _pipeline(task, pipeline)
    kind = _class_named(str(manifest.get("loads_as") or name), transformers) or transformers.AutoModel
    model = kind.from_pretrained(path, **_precision(path, device))
    if os.path.isdir(adapter):
        import peft  # type: ignore[import-not-found, import-untyped, unused-ignore]

        model = peft.PeftModel.from_pretrained(model, adapter)
    model = model.eval().to(device)
    tokenizer = _load_preprocessor(transformers.AutoTokenizer, path, "tokenizer_config.json")
    task = task or manifest.get("task")
    is_audio = task in AUDIO_TASKS
    # Also look for processor_config.json, where composite processors store their settings.
    files = "preprocessor_config.json", "processor_config.json"
    kind = transformers.AutoFeatureExtractor if is_audio else transformers.AutoImageProcessor
    preprocessor = _load_preprocessor(kind, path, *files)
    images = None if is_audio else preprocessor
    if task == "question-answering" and tokenizer is not None and not _has_task(task, transformers):
        result_for = question_answering.make_answerer(model, tokenizer)
        return Predictor(lambda rows: [result_for(**row) for row in rows], candidates=_record_candidates(task))
    if task and (tokenizer is not None or preprocessor is not None):
        pipeline = transformers.pipeline(
            task,
            model=model,
            tokenizer=tokenizer,
            device=device,
            **{"feature_extractor" if is_audio else "image_processor": preprocessor},
        )
        restore(pipeline, manifest.get("pipeline_options") or {})
        return _pipeline(task, pipeline, _network(model, tokenizer, images, device))
    return _network(model, tokenizer, images, device)


def _has_task(task: str, transformers: Any) -> bool:
    """Whether the installed Transformers version has a pipeline for the task."""
    try:
        transformers.pipelines.check_task(task)
    except KeyError:
        return False
    return True


def _record_candidates(task: str) -> list[introspection.InputCandidate]:
    """Returns the candidate input for a task in `RECORDS`, if it has a sample row."""
    record = RECORDS[task]
    return [(describe([record]), [record])] if record else []


def _precision(path: str, device: str) -> dict[str, Any]:
    """Returns the options that preserve the saved dtype, except float16 on a CPU, which does not support it."""
    import json

    with open(os.path.join(path, "config.json"), encoding="utf-8") as file:
        config = json.load(file)
    saved = config.get("dtype") or config.get("torch_dtype")
    if saved is None or device == "cpu" and saved == "float16":
        return {}
    import transformers  # type: ignore[import-not-found, import-untyped, unused-ignore]

    return {"dtype" if int(transformers.__version__.partition(".")[0]) >= 5 else "torch_dtype": "auto"}


def _load_preprocessor(kind: Any, path: str, *names: str) -> Any:
    """Loads a tokenizer or processor, if one was saved."""
    return kind.from_pretrained(path) if any(os.path.exists(os.path.join(path, name)) for name in names) else None


def _class_named(name: str, package: Any) -> Any:
    """Resolves a model class by its full name, or from `package` if it has moved."""
    module_name, _, kind = name.rpartition(".")
    try:
        return getattr(importlib.import_module(module_name), kind)
    except (ImportError, AttributeError, ValueError):
        return getattr(package, kind, None)


def _sentence_transformers(name: str, path: str, device: str) -> Predictor:
    import sentence_transformers  # type: ignore[import-not-found, import-untyped, unused-ignore]

    kind = name.rpartition(".")[2]
    if kind == "CrossEncoder":
        model = sentence_transformers.CrossEncoder(path, device=device)
        pairs = {"kind": "list", "items": {"kind": "list", "items": {"kind": "scalar", "dtype": "str"}}}
        candidates: list[introspection.InputCandidate] = [(pairs, [["a good day", "a bad day"]])]
        return Predictor(
            model.predict, candidates=candidates, is_batch_invariant=None, token_limit=_encoder_limit(model)
        )
    known = getattr(sentence_transformers, kind, None) if name.startswith("sentence_transformers.") else None
    model = (known or sentence_transformers.SentenceTransformer)(path, device=device)
    texts, limit = [introspection.TEXTS], _encoder_limit(model)
    return Predictor(model.encode, candidates=texts, is_batch_invariant=None, embed=model.encode, token_limit=limit)


def _encoder_limit(model: Any) -> Optional[TokenLimit]:
    """Returns the token limit of a sentence-transformers model. Static embeddings have none."""
    if not hasattr(getattr(model, "tokenizer", None), "model_max_length"):
        return None
    prompt = (getattr(model, "prompts", None) or {}).get(getattr(model, "default_prompt_name", None))
    max_tokens = getattr(model, "max_seq_length", None) or getattr(model, "max_length", None)
    return TokenLimit(model.tokenizer, max_tokens, prompt or "")


def _pipeline_limit(task: str, pipeline: Any) -> Optional[TokenLimit]:
    """Returns the token limit at which a pipeline truncates, or None if it does not truncate."""
    options = {**pipeline._preprocess_params, **pipeline._preprocess_params.get("tokenizer_params", {})}
    by_default = task in ("token-classification", "ner", "zero-shot-classification") and "stride" not in options
    if pipeline.tokenizer is None or not options.get("truncation", by_default):
        return None
    return TokenLimit(pipeline.tokenizer, options.get("max_length"))


def _classes(model: Any) -> Optional[list[Any]]:
    is_classifier = type(model).__name__.endswith("Classification") and model.config.num_labels > 1
    return list(model.config.id2label.values()) if is_classifier else None


def _diffusers(path: str, device: str) -> Predictor:
    import diffusers  # type: ignore[import-not-found, import-untyped, unused-ignore]

    pipeline = diffusers.DiffusionPipeline.from_pretrained(path).to(device)
    pipeline.set_progress_bar_config(disable=True)

    def predict(texts: Any) -> Any:
        return media.encode_images(pipeline(list(texts)).images)

    return Predictor(predict, candidates=[introspection.TEXTS])


def _batch_size(rows: list[Any], limit: int) -> int:
    """Chooses the batch size for these rows."""
    longest = max(len(row) if isinstance(row, str) else 1 for row in rows)
    return max(1, min(limit, len(rows), MAX_BATCH_CHARACTERS // min(max(longest, 1), MAX_TEXT_CHARACTERS)))


def _pipeline(task: str, pipeline: Any, network: Optional[Predictor] = None) -> Predictor:
    """Wraps a Transformers pipeline. Numeric inputs bypass it and go to `network`, if one is given."""
    is_image = "image" in task or task in ("object-detection", "depth-estimation", "mask-generation")
    generates = task == "text-generation"
    takes_chats = generates and bool(getattr(pipeline.tokenizer, "chat_template", None))
    is_audio = task in AUDIO_TASKS
    max_batch_size = 1
    classifies_on_cpu = task in CLASSIFYING_TASKS and pipeline.device.type == "cpu"
    skips_padding = classifies_on_cpu and encoders.optimize(pipeline.model, pipeline.tokenizer)

    def decode_row(row: Any) -> Any:
        if takes_chats and not isinstance(row, str) and not _is_chat(row):
            raise InvalidRequest(f"a row is {kind_of(row)}; it must be text or {CHAT}")
        # Decode media here, because Transformers would treat a string as a URL or path and fetch it.
        if isinstance(row, dict):
            return {name: media.image(value) if name in ("image", "images") else value for name, value in row.items()}
        return media.image(row) if is_image else media.audio(row) if is_audio else row

    def predict(rows: Any) -> Any:
        if network is not None and (isinstance(rows, dict) or hasattr(rows, "dtype") and rows.dtype.kind in "iuf"):
            return network.predict(rows)
        rows = [decode_row(row) for row in rows]
        if task in RECORDS or task == "zero-shot-classification" and isinstance(rows[0], dict):
            return media.encode_images([pipeline(**row) for row in rows])
        size = 1
        if max_batch_size > 1:
            size = _batch_size(rows, max_batch_size) if generator is None else generator.max_batch_size(rows)
        if size > 1 and classifies_on_cpu and set(map(type, rows)) == {str}:
            predictions = by_length(rows, size, lambda texts: pipeline(texts, batch_size=len(texts)), skips_padding)
            return media.encode_images(predictions)
        predictions = pipeline(rows, batch_size=size) if size > 1 else pipeline(rows)
        # Restore the outer list, which some Transformers pipelines omit for a single input.
        return media.encode_images(
            predictions if isinstance(predictions, list) and len(predictions) == len(rows) else [predictions]
        )

    candidates = [introspection.TEXTS]
    if task in RECORDS:
        candidates = _record_candidates(task)
    elif task == "zero-shot-classification":
        # Requests may supply their own candidate labels.
        record = {"sequences": "a good day", "candidate_labels": ["good", "bad"]}
        candidates.append((describe([record]), [record]))
    elif task == "fill-mask":
        candidates = [(introspection.TEXTS[0], [f"a good {pipeline.tokenizer.mask_token}"])]
    elif is_image:
        candidates = [(introspection.TEXTS[0], [media.IMAGE])]
    elif is_audio:
        candidates = [(introspection.TEXTS[0], [media.AUDIO])]
    if takes_chats:
        candidates = [({"kind": "list", "items": None, "alike": False}, introspection.TEXTS[1])]
    generator = None
    if generates:
        generator = TextGenerator(pipeline.model, pipeline.tokenizer, _generation(pipeline))
        # Generation continues from the end of the prompt, so pad on the left.
        pipeline.tokenizer.padding_side = "left"
        if pipeline.tokenizer.pad_token is None:
            pipeline.tokenizer.pad_token = pipeline.tokenizer.eos_token

    def set_batch_size(rows: int) -> None:
        nonlocal max_batch_size
        max_batch_size = rows

    can_pad = getattr(getattr(pipeline, "tokenizer", None), "pad_token", None) is not None
    return Predictor(
        predict,
        candidates=candidates,
        # Text generation is not probed for batch invariance, because the length of its output varies.
        is_batch_invariant=None if task in BATCHABLE_TASKS and (is_image or can_pad) else False,
        set_batch_size=set_batch_size,
        generator=generator,
        token_limit=_pipeline_limit(task, pipeline),
        classes=_classes(pipeline.model) if task in CLASSIFYING_TASKS else None,
    )


def _is_chat(row: Any) -> bool:
    return isinstance(row, list) and bool(row) and all(isinstance(item, dict) and "role" in item for item in row)


def _generation(pipeline: Any) -> Any:
    """Returns the pipeline's effective generation config."""
    config = copy.deepcopy(getattr(pipeline, "generation_config", None) or pipeline.model.generation_config)
    if hasattr(pipeline, "_prepare_generate_kwargs"):
        # Transformers 5 and later store the pipeline's options separately.
        config.update(**pipeline._prepare_generate_kwargs({}))
    else:
        # Transformers 4 keeps options such as max_new_tokens here. `update` ignores the other keys.
        config.update(**pipeline._forward_params)
    return config


def _network(model: Any, tokenizer: Any, images: Any, device: str) -> Predictor:
    """Wraps a model without a pipeline, using its tokenizer or image processor if it has one."""
    import torch  # type: ignore[import-not-found, import-untyped, unused-ignore]

    generates = getattr(model.config, "is_encoder_decoder", False) and type(model).__name__.endswith(
        "ForConditionalGeneration"
    )
    classifies_on_cpu = device == "cpu" and type(model).__name__.endswith("ForSequenceClassification")
    skips_padding = classifies_on_cpu and tokenizer is not None and encoders.optimize(model, tokenizer)

    def states(requested: dict[str, Any]) -> Any:
        with torch.inference_mode():
            if generates and tokenizer is not None and "decoder_input_ids" not in requested:
                ids = model.generate(**{name: tensor.to(device) for name, tensor in requested.items()})
                return [{"generated_text": text} for text in tokenizer.batch_decode(ids, skip_special_tokens=True)]
            result_for = model(**{name: tensor.to(device) for name, tensor in requested.items()})
        logits = getattr(result_for, "logits", None)
        if logits is None or logits.ndim != 2:
            return logits if logits is not None else result_for[0]
        return classified(logits.float(), model.config)

    def predict(inputs: Any) -> Any:
        if images is not None and not isinstance(inputs, dict) and isinstance(inputs[0], str):
            return states(images([media.image(row) for row in inputs], return_tensors="pt"))
        if isinstance(inputs, dict) or not isinstance(inputs[0], str):
            import numpy  # type: ignore[import-not-found, import-untyped, unused-ignore]

            given = inputs if isinstance(inputs, dict) else {model.main_input_name: inputs}
            return states({name: torch.as_tensor(numpy.asarray(numbers)) for name, numbers in given.items()})
        if tokenizer is None:
            raise InvalidRequest("the model was registered without a tokenizer: send token ids instead of text")
        texts = list(inputs)
        # Process one text at a time if there is no padding token to make their lengths equal.
        size = _batch_size(texts, MAX_BATCH_SIZE) if tokenizer.pad_token is not None else 1

        def result_for(part: list[str]) -> Any:
            return states(tokenizer(part, padding=size > 1, truncation=True, return_tensors="pt"))

        # Bucket by length only for classifiers. Per-token outputs depend on the longest text in the batch.
        if classifies_on_cpu:
            return by_length(texts, size, result_for, skips_padding)
        predictions = [result_for(texts[position : position + size]) for position in range(0, len(texts), size)]
        if len(predictions) == 1:
            return predictions[0]
        return [row for part in predictions for row in (part if isinstance(part, list) else part.tolist())]

    if tokenizer is not None:
        return Predictor(
            predict,
            candidates=[introspection.TEXTS],
            is_batch_invariant=None if tokenizer.pad_token else False,
            token_limit=TokenLimit(tokenizer),
            classes=_classes(model),
        )
    if images is not None:
        return Predictor(predict, candidates=[(introspection.TEXTS[0], [media.IMAGE])], is_batch_invariant=None)
    hint = "it accepts only token ids; register it again with tokenizer=, or as a pipeline"
    if getattr(model, "main_input_name", "input_ids") != "input_ids":
        hint = "it has no preprocessor; register the model again and pass its processor as tokenizer="
    return Predictor(predict, candidates=[], hint=f"{hint}, or with preprocessed input as example=")


def classified(logits: Any, config: Any) -> Any:
    """Converts logits to labels with scores, or to regression values, according to the problem type."""
    labels = getattr(config, "id2label", None) or {}
    problem = getattr(config, "problem_type", None) or ("regression" if logits.shape[1] == 1 else None)
    if problem == "regression":
        return [row[0] if len(row) == 1 else row for row in logits.tolist()]
    if problem == "multi_label_classification":
        rows = logits.sigmoid().tolist()
        named = [[{"label": labels.get(at, at), "score": score} for at, score in enumerate(row)] for row in rows]
        return [sorted(row, key=lambda item: -item["score"]) for row in named]
    scores = logits.softmax(dim=1)
    best = scores.argmax(dim=1).tolist()
    return [{"label": labels.get(item, item), "score": float(row[item])} for item, row in zip(best, scores)]


def restore(pipeline: Any, options: dict[str, Any]) -> None:
    """Restores the pipeline options that `options_of` saved at registration."""
    for part in ("preprocess", "forward", "postprocess"):
        for name, value in (options.get(part) or {}).items():
            if isinstance(value, dict) and set(value) == {"enumeration", "member"}:
                module_name, _, kind = value["enumeration"].rpartition(".")
                value = getattr(importlib.import_module(module_name), kind)[value["member"]]
            getattr(pipeline, f"_{part}_params")[name] = value
    generation = options.get("generation") or {}
    if hasattr(pipeline, "_generate_kwargs"):
        known = vars(pipeline.model.generation_config)
        pipeline._generate_kwargs.update({name: value for name, value in generation.items() if name in known})
    elif getattr(pipeline, "generation_config", None) is not None:
        pipeline.generation_config.update(**generation)
    if "stop_strings" in pipeline._forward_params:
        # Pass the tokenizer to `generate`, which needs it to match stop strings.
        pipeline._forward_params["tokenizer"] = pipeline.tokenizer
