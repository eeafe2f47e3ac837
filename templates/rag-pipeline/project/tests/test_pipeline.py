"""Tests retrieval and citations, with fake models."""

import unittest

import numpy as np

from pipeline import UNKNOWN, Passage, Pipeline

PASSAGES = [
    Passage("fees.md", "Fees", "A year costs 36 euros. Students pay 18 euros."),
    Passage("fees.md", "Deposit", "The deposit is 50 euros\nfor a bicycle."),
    Passage("hours.txt", "hours", "We are open on Sunday."),
]


class FakeEmbedder:
    """A bag-of-words embedder."""

    known = ("year", "deposit", "sunday", "euros")

    def embed(self, texts: list) -> np.ndarray:
        rows = [[word in text.lower() for word in self.known] + [0.1] for text in texts]
        vectors = np.array(rows, dtype=float)
        return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


class FakeLLM:
    """An LLM that returns a fixed text."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.prompt = ""

    def write(self, messages: list) -> str:
        self.prompt = messages[-1]["content"]
        return self.text


def answer(question: str, text: str) -> dict:
    return Pipeline(FakeEmbedder(), FakeLLM(text), PASSAGES, least_similarity=0.3).answer(question)


class PipelineTest(unittest.TestCase):
    def test_the_llm_gets_the_most_similar_passages_and_the_question(self) -> None:
        llm = FakeLLM("")
        Pipeline(FakeEmbedder(), llm, PASSAGES).answer("How many euros is the deposit?")
        self.assertTrue(llm.prompt.startswith("Deposit\nThe deposit is 50 euros"))
        self.assertIn("36 euros", llm.prompt)
        self.assertNotIn("Sunday", llm.prompt)
        self.assertTrue(llm.prompt.endswith("How many euros is the deposit?"))

    def test_answer_quoted_from_a_passage_is_expanded_to_the_whole_sentence(self) -> None:
        expected = {
            "answer": "The deposit is 50 euros for a bicycle.",
            "sources": [{"document": "fees.md", "section": "Deposit"}],
        }
        self.assertEqual(answer("How many euros is the deposit?", "50 euros"), expected)

    def test_answer_that_quotes_a_whole_passage_cites_only_that_passage(self) -> None:
        result = answer("How many euros is a year?", PASSAGES[0].text)
        self.assertEqual(result["answer"], PASSAGES[0].text)
        self.assertEqual([one["section"] for one in result["sources"]], ["Fees"])

    def test_answer_that_matches_only_part_of_a_number_is_not_expanded(self) -> None:
        self.assertEqual(answer("How many euros is a year?", "6 euros")["answer"], "6 euros")

    def test_paraphrased_answer_cites_all_retrieved_passages(self) -> None:
        result = answer("How many euros is a year?", "You pay 36 euros each year.")
        self.assertEqual(result["answer"], "You pay 36 euros each year.")
        self.assertEqual([one["section"] for one in result["sources"]], ["Fees", "Deposit"])

    def test_unanswerable_question_has_no_sources(self) -> None:
        for question, text in (("Who is the mayor?", "Ada"), ("Which year?", "Unanswerable.")):
            with self.subTest(question):
                self.assertEqual(answer(question, text), {"answer": UNKNOWN, "sources": []})


if __name__ == "__main__":
    unittest.main()
