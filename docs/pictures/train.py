"""The training script behind the pictures: a small neural network on a data set that comes with scikit-learn."""

import argparse
import time

from sklearn import datasets
from sklearn.metrics import log_loss
from sklearn.model_selection import train_test_split
from sklearn.neural_network import MLPClassifier

import engineersofai_platform as platform

parser = argparse.ArgumentParser()
parser.add_argument("--data", choices=["digits", "breast_cancer", "wine"], default="digits")
parser.add_argument("--lr", type=float, default=0.003)
parser.add_argument("--hidden", type=int, default=64)
parser.add_argument("--epochs", type=int, default=30)
parser.add_argument("--pause", type=float, default=0, help="seconds between epochs, to keep a run active")
parser.add_argument("--register", metavar="NAME")
args = parser.parse_args()

rows, labels = getattr(datasets, f"load_{args.data}")(return_X_y=True)
classes = sorted(set(labels))
train_x, val_x, train_y, val_y = train_test_split(rows / rows.max(), labels, random_state=7, stratify=labels)
model = MLPClassifier(hidden_layer_sizes=(args.hidden,), learning_rate_init=args.lr, batch_size=64, random_state=7)

with platform.training_run() as run:
    run.log_params({"data": args.data, "lr": args.lr, "hidden": args.hidden, "epochs": args.epochs})
    for epoch in range(args.epochs):
        model.partial_fit(train_x, train_y, classes=classes)
        val_loss = log_loss(val_y, model.predict_proba(val_x), labels=classes)
        run.log_metrics({"val_accuracy": model.score(val_x, val_y), "val_loss": val_loss}, step=epoch)
        run.log_progress(epoch + 1, args.epochs)
        time.sleep(args.pause)
    if args.register:
        run.register_model(model, args.register, example=val_x[:3])
