# A job template that runs a migration tool under one approval. See docs/guides/migrations.md.
#
# Required: WRIT_CONTROL_PLANE, WRIT_CA (a file variable), MIGRATE_DATABASE, MIGRATE_COMMAND.
# Optional: MIGRATE_REASON, MIGRATE_FOR, MIGRATE_MAY_DROP, MIGRATE_MAY_GRANT ("true"), MIGRATE_PLAN,
# and MIGRATE_WRIT if `writ` is not on PATH.
#
# GitLab expands variables in MIGRATE_COMMAND, and Writ stores the result. Write $$DATABASE_URL, and
# $$NAME for a secret, so that the command's own shell expands them.
.writ-migrate:
  # The JWT expires with this timeout, which must cover the wait for approval and the run.
  timeout: 2h
  id_tokens:
    WRIT_WORKLOAD_TOKEN:
      aud: writ
  script:
    - |
      set -- "${MIGRATE_DATABASE:?}" "--reason=${MIGRATE_REASON:-$CI_PIPELINE_URL}" "--for=${MIGRATE_FOR:-30m}"
      if [ -n "$MIGRATE_MAY_DROP" ]; then set -- "$@" "--may-drop=$MIGRATE_MAY_DROP"; fi
      if [ "$MIGRATE_MAY_GRANT" = true ]; then set -- "$@" --may-grant; fi
      if [ -n "$MIGRATE_PLAN" ]; then set -- "$@" "--plan=$MIGRATE_PLAN"; fi
      "${MIGRATE_WRIT:-writ}" migrate "$@" -- sh -ec "${MIGRATE_COMMAND:?}"
