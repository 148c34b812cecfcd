"""
The subcommands of ``gossipchat``, in one module per task.

To add a command, write its function in one of these modules, list it in
``gossipchat.cli.group`` and add an example to ``gossipchat.cli.examples``. The
function's docstring is its help text. Most commands send the API request of the same
name, with their options as its fields.
"""
