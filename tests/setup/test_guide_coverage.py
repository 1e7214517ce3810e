"""Each page of docs/guides is run on an installation made by `writ init` and `writ join`, or is listed here with a reason."""

from testkit.paths import ROOT

from . import test_admin_guides, test_guides, test_key_wrapping, test_standby_guide

RUN_BY_TEST_INSTALL = "guides/install"
NOT_RUN = {
    "guides/containers": "It installs with the container image. See release/test_image.py.",
    "guides/dba": "It has no commands to copy. See policy/test_dba_role.py.",
    "guides/drivers": "Its only command runs drivers/test_matrix.py.",
    "guides/kubernetes": "It installs with the Helm chart. See release/test_chart.py.",
    "guides/load-balancers": "It needs HAProxy and nginx. See network/test_load_balancers.py.",
    "guides/managed-databases": "It needs a cloud account or Vault. See credentials/.",
    "guides/object-lock": "It needs an S3 server. lake/test_object_lock.py applies its configuration to MinIO.",
    "guides/other-engines": "It needs an S3 server. lake/test_other_engines.py runs its programs.",
    "guides/pipelines": "It uses the sample shop of writ dev, and needs dbt and MLflow. See pipelines/test_guide.py.",
    "guides/query-page": "It needs a browser. See console/test_query_page.py.",
    "guides/regions": "Its commands start their own cluster with deploy/regions. See e2e/test_regions.py.",
    "guides/tracing": "It has settings, but no commands. See e2e/test_tracing.py.",
    "guides/witnesses": "It needs witness servers. See lake/test_witnesses.py.",
}


def test_every_guide_is_run_on_an_installation_or_listed_with_a_reason():
    pages = [str(path.relative_to(ROOT / "docs").with_suffix("")) for path in (ROOT / "docs/guides").rglob("*.md")]
    listed = [RUN_BY_TEST_INSTALL, *test_guides.PAGES, *test_admin_guides.PAGES, test_key_wrapping.PAGE, test_standby_guide.PAGE, *NOT_RUN]
    assert sorted(pages) == sorted(path for path in listed if path.startswith("guides/")), "list each page once, in PAGES or NOT_RUN"
    assert all(NOT_RUN.values())
