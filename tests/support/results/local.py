"""Commands that need only files."""


def expression_has_a_value(trial):
    trial.judge("eval", 'request.path | "/none"', says="/none")


def attribute_is_absent(trial):
    trial.judge("eval", "request.path", says="request.path")


SCENARIOS = {
    ("eval", "yes"): expression_has_a_value,
    ("eval", "no"): attribute_is_absent,
}
