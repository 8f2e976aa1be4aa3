#!/usr/bin/env python3
"""Converts between the corpus of a fuzz target and the single files that libFuzzer uses.

src/corpus.rs describes the format.

packed.py unpack TARGET DIRECTORY   writes all inputs of the target into the directory
packed.py pack TARGET FILE...       adds the files to the generated inputs of the target
"""

import string
import sys
from pathlib import Path
from urllib.parse import quote_from_bytes, unquote_to_bytes

CORPUS = Path(__file__).resolve().parent / 'corpus'
UNESCAPED = string.punctuation.replace('%', '') + ' '


def generated_inputs(target):
    path = CORPUS / f'{target}.inputs'
    if not path.exists():
        return {}

    inputs = {}
    for line in path.read_text().splitlines():
        name, _, encoded = line.partition(' ')
        inputs[name] = unquote_to_bytes(encoded)
    return inputs


def named_inputs(target):
    return {path.name: path.read_bytes() for path in (CORPUS / target).glob('*')}


def line_of(name, content):
    encoded = quote_from_bytes(content, safe=UNESCAPED)

    # Editors remove spaces at the end of a line.
    if encoded.endswith(' '):
        encoded = encoded[:-1] + '%20'

    return f'{name} {encoded}'.rstrip() + '\n'


def unpack(target, directory):
    directory.mkdir(parents=True, exist_ok=True)
    for name, content in (generated_inputs(target) | named_inputs(target)).items():
        (directory / name).write_bytes(content)


def pack(target, files):
    inputs = generated_inputs(target)

    # A merge of libFuzzer also returns the known inputs, under new names.
    known = {*inputs.values(), *named_inputs(target).values()}
    for file in files:
        content = file.read_bytes()
        if content not in known:
            inputs[file.name] = content

    if inputs:
        lines = [line_of(name, inputs[name]) for name in sorted(inputs)]
        (CORPUS / f'{target}.inputs').write_text(''.join(lines))


if __name__ == '__main__':
    match sys.argv[1:]:
        case ['unpack', target, directory]:
            unpack(target, Path(directory))
        case ['pack', target, *files]:
            pack(target, map(Path, files))
        case _:
            sys.exit(__doc__)
