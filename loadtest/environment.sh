# Shared functions for benchmarks: a `writ dev` environment with a release build of the edge. Source this file.
#
#   environment NAME PORT_BASE   starts the environment. Sets $dir (its directory), $plain (the developer's URL without TLS),
#                                and the database's $host, $port, $user and $password
#   pooled NAME DBNAME           adds DBNAME to the edge as NAME, with a pool of 20 connections
#   when_done COMMAND            runs COMMAND on exit, before the environment is stopped
#
# Environment variables:
#   WRIT                    the binary for all services, such as that of deploy/build-release. Nothing is built then
#   EDGE                    the edge binary (default: WRIT, or a plain release build of this tree)
#   LAKE                    the lake binary (default: WRIT, or a debug build, which is several times slower)
#   LOADTEST_SPOOL=memory   keeps the audit spool in memory, which removes the cost of fsync from the result
#   LOADTEST_LAKE=stopped   suspends the lake, which runs on another machine in production. The spool holds a few minutes of records
here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target="${CARGO_TARGET_DIR:-$here/target}"
writ=${WRIT:-$target/debug/writ}
EDGE=${EDGE:-${WRIT:-}} LAKE=${LAKE:-${WRIT:-}}
bin=/usr/lib/postgresql/15/bin
dir= memory=
at_end=()

when_done() { at_end=("$*" "${at_end[@]}"); }

end_environment() {
  for command in "${at_end[@]}"; do eval "$command" || true; done
  [ -z "$dir" ] || "$writ" dev stop --data-dir "$dir" >/dev/null 2>&1 || true
  [ -z "$dir" ] || rm -rf "$dir"
  [ -z "$memory" ] || rm -rf "$memory"
}

# Stops a process gracefully and waits for it to exit.
stop() { # PID
  kill "$1"
  while kill -0 "$1" 2>/dev/null; do sleep 0.1; done
}

# Starts a stopped service with the given binary.
start_plane() { # PLANE BINARY
  WRIT_EDGE_PLAINTEXT=true WRIT_EDGE_SESSIONS_MAX=100000 "$2" dev start "$1" --data-dir "$dir" >&2
  set -a; . "$dir/dev.env"; set +a
}

# Restarts the edge with the given binary.
run_edge() { # BINARY
  stop "$WRIT_PID_EDGE"
  if [ "${LOADTEST_SPOOL:-}" = memory ]; then
    memory=$(mktemp -d /dev/shm/writ-spool-XXXXXX)
    mv "$dir/edge/spool" "$memory/"
    ln -s "$memory/spool" "$dir/edge/spool"
  fi
  start_plane edge "$1"
}

# Builds $target/release/writ with only the edge and the control plane. Leaving out the lake halves the build time.
release_without_lake() {
  (cd "$here" && cargo build --release --workspace --bin writ --bin writ-fleet --no-default-features --features writ/edge,writ/control-plane --quiet)
}

environment() { # NAME PORT_BASE [OPTION...]
  "$here/deploy/install-deps" >&2
  [ -n "${WRIT:-}" ] || (cd "$here" && cargo build --workspace --quiet)
  if [ -z "${EDGE:-}" ]; then
    release_without_lake
    EDGE="$target/release/writ"
  fi
  dir=$(mktemp -d "${TMPDIR:-/tmp}/writ-$1-XXXXXX")
  trap end_environment EXIT
  "$writ" dev --data-dir "$dir" --port-base "$2" --separate --detach "${@:3}" >&2
  set -a; . "$dir/dev.env"; set +a
  if [ -n "${LAKE:-}" ]; then
    stop "$WRIT_PID_LAKE"
    start_plane lake "$LAKE"
  fi
  run_edge "$EDGE"
  # In production, the control plane and the lake have their own machines. Here they run at idle priority.
  local pid task
  for pid in "$WRIT_PID_CONTROL_PLANE" "$WRIT_PID_LAKE"; do
    for task in /proc/"$pid"/task/*; do chrt --idle -p 0 "${task##*/}" || true; done
  done
  if [ "${LOADTEST_LAKE:-}" = stopped ]; then
    when_done "kill -CONT $WRIT_PID_LAKE"
    kill -STOP "$WRIT_PID_LAKE"
  fi
  local hostport=${WRIT_DIRECT_URL#*@}
  hostport=${hostport%%/*}
  host=${hostport%:*} port=${hostport#*:}
  user=${WRIT_DIRECT_URL#*//}
  password=${user#*:}; password=${password%%@*}
  user=${user%%:*}
  plain=${WRIT_URL_DEVELOPER%%\?*}?sslmode=disable
}

# Like `environment`, for benchmarks of the lake. LAKE defaults to a release build, and runs at normal priority.
measured_lake() { # NAME PORT_BASE
  if [ -z "${LAKE:-}" ]; then
    (cd "$here" && cargo build --release --workspace --bin writ --quiet)
    LAKE="$target/release/writ" EDGE=${EDGE:-$target/release/writ}
  fi
  environment "$1" "$2"
  local task
  for task in /proc/"$WRIT_PID_LAKE"/task/*; do chrt --other -p 0 "${task##*/}"; done
}

# Extracts the edge password from a URL. The WRIT_TOKEN_* tokens are valid only for the control plane.
password_of() { # URL
  local rest=${1#*://*:}
  printf '%s' "${rest%%@*}"
}

pooled() { # NAME DBNAME
  printf '%s' "$password" >"$dir/secrets/loadtest.password"
  WRIT_TOKEN=$WRIT_TOKEN_ADMIN "$writ" databases add "$1" --environment prod --owner dba --host "$host" --port "$port" \
    --dbname "$2" --username "$user" --password-file "$dir/secrets/loadtest.password" --tls disable --no-roles --pooling transaction --connections-max 20 >&2
}

# Creates pgbench's tables, and `loadtest_people`, whose `email` is masked.
create_tables() { # SCALE
  "$bin/pgbench" -i -s "$1" -q "$WRIT_DIRECT_URL" >&2
  psql "$WRIT_DIRECT_URL" -X -q -c "CREATE TABLE loadtest_people AS SELECT aid, 'ann' || aid || '@example.org' AS email, abalance
    FROM pgbench_accounts" -c 'ALTER TABLE loadtest_people ADD PRIMARY KEY (aid)' -c 'VACUUM ANALYZE loadtest_people' >&2
}

# Waits until the edge has classified those tables.
until_classified() { # URL
  is_masked() { [ "$(psql "$1" -XAt -c 'SELECT email FROM loadtest_people WHERE aid = 1')" = '***@***.***' ]; }
  until_it_answers 'the edge' psql "$1" -X -q -c 'SELECT abalance FROM pgbench_accounts WHERE aid = 1'
  until_it_answers 'the masked table' is_masked "$1"
}

port_of() { # URL
  local address=${1#*@}
  address=${address%%/*}
  echo "${address##*:}"
}

install_mysql_tools() {
  "$here/deploy/install-deps" mariadb-server-core mariadb-client sysbench >&2
}

run_sysbench() { # URL PORT TLS TEST [OPTION...] COMMAND
  local login=${1#*://}
  (cd "$dir" && sysbench "$4" --mysql-host=127.0.0.1 --mysql-port="$2" --mysql-ssl="$3" --mysql-user="${login%%:*}" \
    --mysql-password="$(password_of "$1")" --mysql-db=shop --table-size=100000 --threads=8 "${@:5}")
}

# Creates sysbench's table in an environment with --mysql, and waits until its column `c` is masked.
create_sysbench_table() {
  # sysbench reads these three files from its working directory. The edge does not ask for the certificate.
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=sysbench \
    -keyout "$dir/client-key.pem" -out "$dir/client-cert.pem" 2>/dev/null
  cp "$WRIT_CA" "$dir/cacert.pem"
  run_sysbench "$WRIT_MYSQL_DIRECT_URL" "$(port_of "$WRIT_MYSQL_DIRECT_URL")" off oltp_point_select prepare >&2

  as() { local token=WRIT_TOKEN_$1; WRIT_TOKEN=${!token} "$writ" "${@:2}"; }
  is_name_masked() { [[ $(as DEVELOPER connect shop-mysql -- -Nse 'SELECT c FROM sbtest1 WHERE id = 1') == '***'* ]]; }
  until_it_answers "the new table" as ADMIN databases classify shop-mysql shop.sbtest1.c --set pii.name --reason loadtest
  until_it_answers "the mask" is_name_masked
}

# Retries a command until it succeeds. Exits after about 30 seconds.
until_it_answers() { # WHO COMMAND...
  local who=$1 waits=0
  shift
  until "$@" >/dev/null 2>&1; do
    waits=$((waits + 1))
    [ $waits -lt 150 ] || { echo "loadtest: timed out waiting for $who" >&2; exit 1; }
    sleep 0.2
  done
}

# Prints the path of PgBouncer: PGBOUNCER, or Debian's package, which is installed if it is missing.
find_pgbouncer() {
  local bouncer=${PGBOUNCER:-/usr/sbin/pgbouncer} as_root=()
  if [ ! -x "$bouncer" ]; then
    echo "loadtest: installing pgbouncer" >&2
    [ "$(id -u)" = 0 ] || as_root=(sudo)
    DEBIAN_FRONTEND=noninteractive "${as_root[@]}" apt-get install -y -qq --no-install-recommends pgbouncer >/dev/null
    "${as_root[@]}" service pgbouncer stop >/dev/null 2>&1 || true
  fi
  echo "$bouncer"
}

# Creates a certificate for PgBouncer, and sets $certificate to the settings that use it.
pgbouncer_certificate() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost \
    -keyout "$dir/pgbouncer.key" -out "$dir/pgbouncer.crt" 2>/dev/null
  certificate=("client_tls_key_file = $dir/pgbouncer.key" "client_tls_cert_file = $dir/pgbouncer.crt")
}

# PgBouncer in its fastest mode (transaction pooling, no authentication) in front of the same database; sets $bouncer_pid.
run_pgbouncer() { # BINARY PORT NAME [SETTING...]
  local bouncer=$1 at=$2 name=$3 as=()
  shift 3
  {
    printf '[databases]\n%s = host=%s port=%s dbname=shop user=%s password=%s\n' "$name" "$host" "$port" "$user" "$password"
    printf '[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = %s\nunix_socket_dir =\nauth_type = any\n' "$at"
    printf 'pool_mode = transaction\ndefault_pool_size = 20\nmax_client_conn = 100000\nlogfile = %s\n' "$dir/pgbouncer.log"
    printf '%s\n' "$@"
  } >"$dir/pgbouncer.ini"
  if [ "$(id -u)" = 0 ]; then # PgBouncer refuses to run as root.
    touch "$dir/pgbouncer.log"
    chown postgres "$dir"/pgbouncer.*
    chmod 755 "$dir"
    as=(setpriv --reuid=postgres --regid=postgres --clear-groups)
  fi
  "${as[@]}" "$bouncer" -q "$dir/pgbouncer.ini" >/dev/null 2>&1 &
  bouncer_pid=$!
  when_done "kill $bouncer_pid"
}
