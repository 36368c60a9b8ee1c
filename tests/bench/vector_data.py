"""The data sets of vectors.py. Each returns the rows and the queries, which are not among the rows."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from stack import LOCAL  # noqa: E402

HOME = LOCAL / "vectors"
sys.path.append(str(HOME / "packages"))

import numpy  # noqa: E402

# The ONNX export of sentence-transformers/all-MiniLM-L6-v2.
MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
WORDNET = Path("/usr/share/wordnet")
BATCH = 64
TOPICS, FACTORS = 2000, 64


def definitions() -> list[str]:
    """The distinct definitions of WordNet 3.0 (Princeton University), without their examples."""
    lines = (line for part in ("noun", "verb", "adj", "adv") for line in (WORDNET / f"data.{part}").read_text().splitlines())
    return sorted({line.split("|", 1)[1].split('; "')[0].strip() for line in lines if not line.startswith(" ")})


def embed(texts: list[str]) -> numpy.ndarray:
    """Computes the mean of each text's token vectors and normalizes it, as the model's card describes."""
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
    tokens = [encoded.ids for encoded in tokenizer.encode_batch(texts)]
    vectors, done = numpy.empty((len(texts), DIMENSIONS), numpy.float32), 0
    # Texts of the same length need no padding.
    for length in sorted({len(ids) for ids in tokens}):
        rows = [row for row, ids in enumerate(tokens) if len(ids) == length]
        for start in range(0, len(rows), BATCH):
            ids = numpy.array([tokens[row] for row in rows[start : start + BATCH]], numpy.int64)
            inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
            vectors[rows[start : start + BATCH]] = model.run(None, inputs)[0].mean(axis=1)
        done += len(rows)
        print(f"\rembedded {done} of {len(texts)} texts", end="", file=sys.stderr, flush=True)
    print(file=sys.stderr)
    return normalized(vectors)


def normalized(vectors: numpy.ndarray) -> numpy.ndarray:
    vectors /= numpy.linalg.norm(vectors, axis=1, keepdims=True)
    return vectors


def real(queries: int) -> tuple[numpy.ndarray, numpy.ndarray]:
    """Embeddings of WordNet's definitions in random order. They are computed once, which takes minutes."""
    file = HOME / "wordnet.npy"
    if not file.exists():
        numpy.save(file.with_suffix(".part.npy"), embed(definitions()))
        file.with_suffix(".part.npy").rename(file)
    vectors = numpy.random.default_rng(1).permutation(numpy.load(file))
    return vectors[queries:], vectors[:queries]


def generated(rows: int, queries: int) -> tuple[numpy.ndarray, numpy.ndarray]:
    """A mixture of Gaussian topics of unequal size, which spread as widely as their centers do, and some noise."""
    random = numpy.random.default_rng(1)
    centers = random.standard_normal((TOPICS, FACTORS), numpy.float32)
    projection = random.standard_normal((FACTORS, DIMENSIONS), numpy.float32) / numpy.float32(FACTORS**0.5)
    weights = random.lognormal(size=TOPICS)
    vectors = numpy.empty((rows + queries, DIMENSIONS), numpy.float32)
    for part in numpy.array_split(vectors, 1 + rows // 50_000):
        topics = random.choice(TOPICS, len(part), p=weights / weights.sum())
        factors = centers[topics] + random.standard_normal((len(part), FACTORS), numpy.float32)
        part[:] = normalized(factors @ projection + 0.5 * random.standard_normal(part.shape, numpy.float32))
    return vectors[queries:], vectors[:queries]
