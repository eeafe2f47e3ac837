"""Texts are batched by length, and results keep the input order."""

from __future__ import annotations

from engineersofai_platform.server.backends.bucketing import by_length, groups


def test_short_texts_are_not_padded_to_the_length_of_long_ones():
    assert sorted(map(sorted, groups([400, 10, 410, 12, 11], 64))) == [[0, 2], [1, 3, 4]]


def test_texts_of_similar_length_share_a_batch():
    assert len(groups([50, 55, 52, 58], 64)) == 1


def test_short_and_long_texts_share_a_batch_if_the_model_skips_padding():
    texts = ["a" * 10, "b" * 150]
    assert by_length(texts, 64, lambda part: [len(part)] * len(part)) == [1, 1]
    assert by_length(texts, 64, lambda part: [len(part)] * len(part), skips_padding=True) == [2, 2]


def test_batch_size_limit_is_respected():
    found = groups([20] * 10, 4)
    assert (len(found), max(map(len, found))) == (3, 4)
    assert groups([], 4) == []


def test_results_keep_the_input_order():
    texts = ["b" * 500, "a", "c" * 200, "d"]
    assert by_length(texts, 64, lambda part: [text[0] for text in part]) == ["b", "a", "c", "d"]
