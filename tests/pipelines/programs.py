"""The real programs that pipelines use."""

import pathlib

from testkit import tools

PACKAGES = "dbt-core==1.10.*", "dbt-postgres<1.11", "dlt[postgres]", "pandas", "sqlalchemy", "scikit-learn", "mlflow-skinny", "alembic", "jsonschema[format-nongpl]"
QUIET = {"DO_NOT_TRACK": "1", "RUNTIME__DLTHUB_TELEMETRY": "false", "MLFLOW_DISABLE_TELEMETRY": "true", "DBT_USE_COLORS": "false"}


def install_programs():
    """Returns the directory with `python` and `dbt`."""
    return pathlib.Path(tools.venv("pipeline-tools", *PACKAGES)).parent


def write_files(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text, encoding="utf-8")
