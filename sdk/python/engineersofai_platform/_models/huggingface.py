"""Saves Hugging Face models with the preprocessors and options that their predictions depend on."""

from __future__ import annotations

import json
import os

from .._errors import PlatformError, notify, reason

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# Hugging Face task by class name suffix. A model with a task and a tokenizer is served as a Transformers pipeline.
_TASKS = {
    "ForTokenClassification": "token-classification",
    "ForQuestionAnswering": "question-answering",
    "ForMaskedLM": "fill-mask",
    "ForCausalLM": "text-generation",
    "LMHeadModel": "text-generation",
    "ForImageClassification": "image-classification",
    "ForObjectDetection": "object-detection",
    "ForDepthEstimation": "depth-estimation",
    "ForSemanticSegmentation": "image-segmentation",
}
# Hugging Face task by class name suffix, for audio models.
_AUDIO_TASKS = {
    "ForCTC": "automatic-speech-recognition",
    "ForConditionalGeneration": "automatic-speech-recognition",
    "ForSequenceClassification": "audio-classification",
    "ForAudioClassification": "audio-classification",
}


def _module(model: Any) -> str:
    return type(model).__module__.partition(".")[0]


def unwrapped(model: Any, tokenizer: Any) -> tuple[Any, Any]:
    """Returns the model, unwrapped from its `Trainer`, and its preprocessor.

    The preprocessor defaults to that of the base model, if it is available locally.
    """
    if _module(model) == "transformers" and type(model).__name__.endswith("Trainer"):
        tokenizer = tokenizer or getattr(model, "processing_class", None) or getattr(model, "tokenizer", None)
        model = model.model
    if tokenizer is not None or not hasattr(model, "config") or not hasattr(model, "save_pretrained"):
        return model, tokenizer
    is_network = any(kind.__name__ == "PreTrainedModel" for kind in type(model).__mro__) or _module(model) == "peft"
    return model, _find_preprocessor(model) if is_network else None


def _modality(model: Any) -> str:
    """Returns the kind of input that the model takes."""
    name = str(getattr(model, "main_input_name", "input_ids"))
    return {"input_ids": "text", "input_features": "sound", "input_values": "sound"}.get(name, "pictures")


def _find_preprocessor(model: Any) -> Any:
    import transformers  # type: ignore[import-not-found, import-untyped, unused-ignore]

    origin = str(getattr(model.config, "_name_or_path", "") or "")
    takes = _modality(model)
    takes_text = takes == "text"
    kinds: dict[str, tuple[Any, str]] = {
        "text": (transformers.AutoTokenizer, "tokenizer"),
        "sound": (transformers.AutoProcessor, "processor"),
        "pictures": (transformers.AutoImageProcessor, "image processor"),
    }
    kind, named = kinds[takes]
    try:
        # Never download: a preprocessor that was used in training is cached locally.
        found = kind.from_pretrained(origin, local_files_only=True) if origin else None
    except Exception:  # the error for a missing preprocessor varies
        found = None
    words = getattr(model.config, "vocab_size", None)
    if found is not None and takes_text and isinstance(words, int) and len(found) > words:
        # Discard a tokenizer that is larger than the model's vocabulary: its token ids would not match.
        found = None
    if found is not None:
        notify(f"the model was saved with the {named} of {origin}")
    elif takes_text:
        notify("the model was saved without a tokenizer and accepts only token ids; pass tokenizer= to accept text")
    return found


def save(model: Any, folder: str) -> dict[str, Any]:
    """Writes the model; returns fields of its manifest."""
    if _module(model) == "diffusers":
        return _save_diffusers(model, folder)
    # Before version 3.0, sentence-transformers calls this method `save`.
    write = getattr(model, "save_pretrained", None)
    if write is None and _module(model) == "sentence_transformers":
        write = model.save
    if write is None:
        raise PlatformError(
            f"{type(model).__module__}.{type(model).__name__} has no save_pretrained; pass a model, pipeline or adapter"
        )
    fields: dict[str, Any] = {"format": "save_pretrained", "path": "."}
    task = getattr(model, "task", None)
    if task and hasattr(model, "_postprocess_params"):
        fields["pipeline"] = str(task)
        fields["pipeline_options"] = options_of(model)
        if _module(model.model) == "peft":
            fields.update(_save_adapter(model.model, folder))
            for part in (model.tokenizer, model.image_processor, model.feature_extractor):
                if part is not None:
                    part.save_pretrained(folder)
            return fields
    elif _module(model) == "peft":
        return {**fields, **_save_adapter(model, folder), **_task_of(model.get_base_model())}
    else:
        fields.update(_task_of(model))
    write(folder)
    return fields


def _task_of(model: Any) -> dict[str, Any]:
    name = type(model).__name__
    tasks = _AUDIO_TASKS if _modality(model) == "sound" else _TASKS
    found = next((task for end, task in tasks.items() if name.endswith(end)), None)
    return {"task": found} if found else {}


def _save_adapter(model: Any, folder: str) -> dict[str, Any]:
    """Saves a PEFT adapter with its base model, which a replica could not get elsewhere."""
    base = model.get_base_model()
    if not hasattr(base, "save_pretrained"):
        raise PlatformError(
            f"the adapter's base model is {type(base).__name__}, which is not a Transformers model; merge it and "
            "register the result: run.register_model(model.merge_and_unload(), ...)"
        )
    # PEFT wraps the base model's layers, so restore their original parameter names.
    prefix, state = model.base_model.prefix, {}
    for name, value in base.state_dict().items():
        if f".{prefix}" in name or name.startswith(prefix) or ".modules_to_save." in name:
            continue
        state[name.replace(".base_layer.", ".").replace(".original_module.", ".")] = value
    base.save_pretrained(folder, state_dict=state)
    model.save_pretrained(os.path.join(folder, "adapter"))
    kind = type(base)
    return {"loads_as": f"{kind.__module__}.{kind.__qualname__}", "needs": ["peft"]}


def _save_diffusers(model: Any, folder: str) -> dict[str, Any]:
    import inspect

    if "prompt" not in inspect.signature(type(model).__call__).parameters:
        raise PlatformError(
            f"{type(model).__name__} takes no prompt, so it cannot be served; save it with run.log_artifact, or "
            "register a @platform.model class whose predict calls it. To serve it unchanged, ask your administrator"
        )
    model.save_pretrained(folder)
    return {"format": "save_pretrained", "path": ".", "needs": ["diffusers"]}


def options_of(pipeline: Any) -> dict[str, Any]:
    """Returns the options that a pipeline was created with, such as `top_k` and `aggregation_strategy`."""
    retained: dict[str, dict[str, Any]] = {}
    for part in ("preprocess", "forward", "postprocess"):
        retained[part] = {}
        for name, value in (getattr(pipeline, f"_{part}_params", None) or {}).items():
            if name == "tokenizer":
                # Skip the tokenizer, which is saved separately.
                continue
            if hasattr(value, "name") and hasattr(type(value), "__members__"):
                kind = type(value)
                retained[part][name] = {"enumeration": f"{kind.__module__}.{kind.__name__}", "member": value.name}
                continue
            try:
                retained[part][name] = json.loads(json.dumps(value))
            except (TypeError, ValueError) as error:
                if not hasattr(value, "to_dict"):
                    notify(f"the pipeline's option {name} was not saved: {reason(error)}")
    generation = getattr(pipeline, "generation_config", None)
    if hasattr(pipeline, "_generate_kwargs"):
        # Transformers 5 and later: save only the options that differ from the defaults.
        requested = dict(pipeline._generate_kwargs)
        config = requested.pop("generation_config", None)
        known = {**(config.to_diff_dict() if config is not None else {}), **requested}
        retained["generation"] = {name: value for name, value in known.items() if name != "transformers_version"}
    elif generation is not None:
        # Save all options, because the Transformers pipeline's defaults differ from the model's.
        config = json.loads(generation.to_json_string(use_diff=False))
        known = {name: value for name, value in config.items() if not name.startswith("_")}
        retained["generation"] = {name: value for name, value in known.items() if name != "transformers_version"}
    return {part: options for part, options in retained.items() if options}
