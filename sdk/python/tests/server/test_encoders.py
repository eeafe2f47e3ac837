"""A text classifier that skips unused tokens gives the same scores, and other networks are left as they are."""

from __future__ import annotations

import copy
import inspect

import pytest
from test_frameworks import WORDS, bert_tokenizer, logits_of

from engineersofai_platform.server.backends.encoders import optimize

# The tests import PyTorch themselves, so that this module can be collected without it.
pytestmark = pytest.mark.system

BERT = {"hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2}
SIZES = {
    "bert": BERT,
    "roberta": BERT,
    "electra": {**BERT, "embedding_size": 8},
    "albert": {**BERT, "embedding_size": 8},
    "convbert": {**BERT, "embedding_size": 16},
    "llama": BERT,
    "xlnet": {"d_model": 16, "d_inner": 32, "n_layer": 2, "n_head": 2, "d_head": 8},
}
BATCHES = [
    ["a good film"],
    ["bad", "word1 word2 a bad bad film word3", "a film"],
    # The batch and token axes have the same size.
    ["a", "a film", "bad film", "good"],
]


def classifier(kind):
    import torch
    import transformers

    torch.manual_seed(0)
    settings = {"vocab_size": len(WORDS), "pad_token_id": 0, "initializer_range": 0.3, **SIZES[kind]}
    config = transformers.AutoConfig.for_model(kind, **settings)
    return transformers.AutoModelForSequenceClassification.from_config(config).eval()


@pytest.mark.parametrize("kind", ["bert", "roberta", "electra"])
def test_optimized_encoder_gives_the_same_scores(kind):
    import torch

    original, tokenizer = classifier(kind), bert_tokenizer()
    short = copy.deepcopy(original)
    assert optimize(short, tokenizer)
    assert inspect.signature(short.forward) == inspect.signature(original.forward)
    for texts in BATCHES:
        torch.testing.assert_close(logits_of(short, tokenizer, texts), logits_of(original, tokenizer, texts))


def test_padding_is_not_computed_and_the_last_layer_computes_one_token_of_each_text(monkeypatch):
    import torch

    model, tokenizer = classifier("bert"), bert_tokenizer()
    assert optimize(model, tokenizer) and optimize(model, tokenizer)
    linear, rows = torch.nn.functional.linear, []

    def counted(states, *weights):
        rows.append(states.shape[:-1].numel())
        return linear(states, *weights)

    monkeypatch.setattr(torch.nn.functional, "linear", counted)
    logits_of(model, tokenizer, ["bad", "a bad bad film"])
    # Six linear layers per block, then the pooler and the classifier. The texts have 3 and 6 tokens.
    assert rows == [9] * 9 + [2] * 5


def test_optimized_encoder_matches_the_original_when_the_first_token_is_masked():
    import torch

    original = classifier("bert")
    short = copy.deepcopy(original)
    assert optimize(short, bert_tokenizer())
    requested = {"input_ids": torch.tensor([[0, 2, 5, 3]]), "attention_mask": torch.tensor([[0, 1, 1, 1]])}
    torch.testing.assert_close(short(**requested).logits, original(**requested).logits)


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("albert", id="one layer is used several times"),
        pytest.param("convbert", id="convolutions read the padding"),
        pytest.param("llama", id="the last token is classified"),
        pytest.param("xlnet", id="tokens are the first axis"),
    ],
)
def test_incompatible_architectures_are_left_unchanged(kind):
    model = classifier(kind)
    assert not optimize(model, bert_tokenizer())
    assert not [module for module in model.modules() if "forward" in vars(module) or module._forward_pre_hooks]
