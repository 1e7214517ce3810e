# The job needs the permission `id-token: write`. See docs/guides/migrations.md.
name: Writ migrate
description: Run a migration tool under one approval
inputs:
  control-plane:
    description: URL of the control plane
    required: true
  ca-file:
    description: File with the control plane's CA certificate
    required: true
  database:
    description: Database to change, as NAME or ENVIRONMENT/NAME
    required: true
  reason:
    description: Purpose of the deployment, in one line
    required: true
  command:
    description: Bash command that runs the tool. Writ stores it, so it must contain no secrets.
    required: true
  for:
    description: Time limit of the command, at most 4h
    default: 30m
  may-drop:
    description: Tables or columns with data that the command may drop or truncate, separated by commas
  may-grant:
    description: Set to true to let the command change roles, grants and owners
    default: "false"
  plan:
    description: File with the SQL or a description of the migration, for the approvers
  audience:
    description: Audience of the workload identity rule
    default: writ
  writ:
    description: Path of the writ program, if it is not on PATH
    default: writ
runs:
  using: composite
  steps:
    - shell: bash
      # An input that is interpolated into the script could inject commands.
      env:
        WRIT_CONTROL_PLANE: ${{ inputs.control-plane }}
        WRIT_CA: ${{ inputs.ca-file }}
        WRIT_WORKLOAD_AUDIENCE: ${{ inputs.audience }}
        MIGRATE_WRIT: ${{ inputs.writ }}
        MIGRATE_DATABASE: ${{ inputs.database }}
        MIGRATE_REASON: ${{ inputs.reason }}
        MIGRATE_COMMAND: ${{ inputs.command }}
        MIGRATE_FOR: ${{ inputs.for }}
        MIGRATE_MAY_DROP: ${{ inputs.may-drop }}
        MIGRATE_MAY_GRANT: ${{ inputs.may-grant }}
        MIGRATE_PLAN: ${{ inputs.plan }}
      run: |
        set -- "${MIGRATE_DATABASE:?}" "--reason=${MIGRATE_REASON:?}" "--for=$MIGRATE_FOR"
        if [ -n "$MIGRATE_MAY_DROP" ]; then set -- "$@" "--may-drop=$MIGRATE_MAY_DROP"; fi
        if [ "$MIGRATE_MAY_GRANT" = true ]; then set -- "$@" --may-grant; fi
        if [ -n "$MIGRATE_PLAN" ]; then set -- "$@" "--plan=$MIGRATE_PLAN"; fi
        exec "$MIGRATE_WRIT" migrate "$@" -- bash -eo pipefail -c "${MIGRATE_COMMAND:?}"
