"""
What a link asks of its two ends, and their answers.

A rule is one mirrored prefix or moved list.  A held rule waits for an operator.

Calls and answers are also the JSON bodies of ``POST /v1/link``.  The two ends may run
different releases, and ignore unknown fields.  So add only fields with defaults that an
older end may ignore, and change none.  Anything else needs a new call.
"""
