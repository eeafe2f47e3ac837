"""Registers the benchmark's transformer model as a user would: `register.py WORK_FOLDER NAME`."""

import json
import pathlib
import sys

import transformers

import engineersofai_platform as platform

work, name = pathlib.Path(sys.argv[1]), sys.argv[2]
known = json.loads((work / "rows.json").read_text())
tokenizer = transformers.AutoTokenizer.from_pretrained(work / "text-model")
model = transformers.AutoModelForSequenceClassification.from_pretrained(work / "text-model").eval()

with platform.training_run(name=name) as run:
    logits = model(**tokenizer(known["rows"], padding=True, return_tensors="pt")).logits
    answers = [model.config.id2label[best] for best in logits.argmax(dim=1).tolist()]
    agreed = sum(found == expected for found, expected in zip(answers, known["answers"]))
    run.log_metrics({"agreement": agreed / len(answers)})
    run.register_model(model, name, tokenizer=tokenizer, example=known["rows"][:3])
