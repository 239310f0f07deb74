"""``Assembly`` connects the parts by name, which the type checker cannot follow."""

from __future__ import annotations

import sys
from collections.abc import Callable
from inspect import isclass, signature
from typing import Any

from tests.simulation.cluster_case import ClusterCase
from twisted_kvs.assembly import Assembly


class WiringTests(ClusterCase):
    """The arguments with which a node creates its parts."""

    def test_each_argument_has_its_declared_class(self) -> None:
        """No part gets another part than the one that its constructor declares."""
        create, wrong, checked = Assembly._create, [], []

        def check(node: Assembly, part: Callable[..., Any], **given: Any) -> Any:
            module = vars(sys.modules[part.__module__])
            for name, parameter in signature(part).parameters.items():
                declared = module.get(str(parameter.annotation))
                if isclass(declared) and not getattr(declared, "_is_protocol", False):
                    checked.append(name)
                    argument = (vars(node) | given).get(name, parameter.default)
                    if not isinstance(argument, declared):
                        wrong.append((part.__name__, name))
            return create(node, part, **given)

        self.patch(Assembly, "_create", check)
        self.start(1)
        self.assertEqual(wrong, [])
        self.assertGreater(len(checked), 300)
