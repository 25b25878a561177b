#!/bin/bash
# The service under a real systemd: start, reload, watchdog, stop, upgrade, removal, sandbox. The node is simulated
# under /srv/node; its own systemd, journal and package are real.
source "$(dirname "$0")/lib.sh"

node=/srv/node

# A node with one saturated guest, and the service configured to use that node. Only the root differs from the shipped
# unit: configuration, state and runtime directory are the node's own.
simulate_node() {
  mkdir -p "$root$node/var/lib/pve-sim" "$root$node/etc" "$root/etc/vm-autoscale" "$root/var/lib/vm-autoscale"
  ln -s /etc/vm-autoscale "$root$node/etc/vm-autoscale"
  ln -s /var/lib/vm-autoscale "$root$node/var/lib/vm-autoscale"
  cp "$PVE_SIM" "$root/usr/local/bin/pve-sim"
  cat >"$root$node/var/lib/pve-sim/scenario.yaml" <<'YAML'
node: {cpus: 16}
vms:
  101:
    config: |
      name: web
      tags: autoscale
      cores: 8
      vcpus: 1
      sockets: 1
      numa: 1
      hotplug: disk,network,usb,memory,cpu
      memory: 4096
      balloon: 1024
      ostype: l26
    guest: {onlines_vcpus: true}
    load: {cpu: 8.0}
YAML
  drop_in simulated <<UNIT
[Unit]
ConditionPathExists=
[Service]
ExecStart=
ExecStart=/usr/bin/vm-autoscale --root $node run
UNIT
}

# Adds standard input to the unit, under a name.
drop_in() {
  mkdir -p "$root/etc/systemd/system/vm-autoscale.service.d"
  cat >"$root/etc/systemd/system/vm-autoscale.service.d/$1.conf"
}

start_node() {
  # The simulated pvedaemon reads these recordings at their path during the build. The boot hides earlier files in /tmp.
  local recordings
  recordings=$(realpath "$here/../../data/recordings/auth")
  # That path leads through the directory of the simulator.
  mkdir -p "/proc/$systemd_pid/root"{"$recordings","$(realpath "$here/../../models/simulated_node")"}
  cp "$recordings"/* "/proc/$systemd_pid/root$recordings"
  inside systemd-run -q --unit=pve-sim /usr/local/bin/pve-sim node --root "$node"
  eventually "the simulated node is up" compgen -G "/proc/$systemd_pid/root$node/run/qemu-server/*.qmp"
  inside rmdir "$node/run/vm-autoscale"
  inside ln -s /run/vm-autoscale "$node/run/vm-autoscale"
  # The agent creates the directory, but cannot do that through the link.
  inside mkdir /run/vm-autoscale
}

# A running service on a simulated node.
run_service() {
  simulate_node
  [ $# = 0 ] || drop_in "$@"
  boot_systemd
  start_node
  inside apt-get install -qy /packages/new.deb
  inside systemctl is-active vm-autoscale
}

property() { inside systemctl show -P "$1" vm-autoscale; }
journal() { journal_of vm-autoscale "$@"; }
# The output of all processes of a unit. Not selected by `-u`, which adds systemd's own messages about the unit.
journal_of() {
  local unit=$1
  shift
  # journald may still have lines to take in.
  inside journalctl --sync || true
  inside journalctl -q --no-pager -o cat "_SYSTEMD_UNIT=$unit.service" "$@"
}
# Not with `grep -q`, which exits at the first match: the writer fails then, and the pipe with it.
journal_says() { journal | grep -E -- "$1" >/dev/null; }
watches() { [ "$(property StatusText)" = "watching 1 VM" ]; }
is_in_state() { [ "$(property ActiveState)" = "$1" ]; }
has_restarted() { [ "$(property NRestarts)" = 1 ] && is_in_state active; }
conf() { cat "$root$node/etc/pve/local/qemu-server/101.conf"; }

# A fault of the simulated node's commands.
fault() { echo "- {$1}" >"$root$node/var/lib/pve-sim/faults.yaml"; }

it_stays_down_without_proxmox_and_the_status_says_what_is_missing() {
  boot_systemd
  inside apt-get install -qy /packages/new.deb
  same "$(property ActiveState) $(property ConditionResult)" "inactive no"
  { inside systemctl status vm-autoscale || true; } | says 'ConditionPathExists=/usr/sbin/qm'
  same "$(inside systemctl is-enabled vm-autoscale)" enabled
}

it_starts_and_says_who_it_is_what_it_manages_and_what_to_run_next() {
  run_service
  same "$(property Type)" notify
  eventually "it watches" watches
  journal | sed -n 1,3p >"$work/first"
  says 'vm-autoscale [0-9.]+ ' <"$work/first"
  says 'pve1' <"$work/first"
  says '1 (VM|guest)' <"$work/first"
  says 'vm-autoscale status' <"$work/first"
  inside vm-autoscale --root "$node" status | says 'web'
}

it_scales_and_the_journal_finds_the_change_by_its_guest() {
  run_service
  eventually "the guest has 8 vCPUs" journal_says 'VM 101 \(web\).*vCPUs [0-9.]+ → 8.*applied'
  conf | says '^vcpus: 8$'
  inside journalctl -q --no-pager -o json -u vm-autoscale VMID=101 RESOURCE=CPU >"$work/entries"
  says '"VM_NAME":"web"' <"$work/entries"
  says '"TO":"8"' <"$work/entries"
  says '"OUTCOME":"applied"' <"$work/entries"
  inside journalctl -q --no-pager -u vm-autoscale VMID=999 | does_not_say .
}

it_is_restarted_by_the_watchdog_when_it_hangs() {
  run_service watchdog <<<$'[Service]\nWatchdogSec=10\nTimeoutAbortSec=1\nRestartSec=0'
  pid=$(property MainPID)
  inside kill -STOP "$pid"
  eventually "it runs again" has_restarted
  [ "$(property MainPID)" != "$pid" ]
  inside journalctl -q --no-pager -o cat -u vm-autoscale | says 'Watchdog timeout'
}

it_is_fed_often_enough_for_its_watchdog() {
  run_service watchdog <<<$'[Service]\nWatchdogSec=10'
  pid=$(property MainPID)
  sleep 25
  same "$(property MainPID) $(property NRestarts)" "$pid 0"
}

it_comes_back_after_a_crash_and_knows_what_it_did() {
  run_service crash <<<$'[Service]\nRestartSec=0'
  eventually "the guest has 8 vCPUs" journal_says 'vCPUs [0-9.]+ → 8.*applied'
  inside kill -KILL "$(property MainPID)"
  eventually "it runs again" has_restarted
  eventually "it watches again" watches
  conf | says '^vcpus: 8$'
}

it_reloads_a_right_file_and_refuses_a_faulty_one_while_it_goes_on() {
  run_service
  pid=$(property MainPID)
  echo 'check_intervall: 7s' >>"$root/etc/vm-autoscale/config.yaml"
  inside systemctl reload vm-autoscale && { echo "the faulty file was taken"; return 1; }
  journal | says 'did you mean "check_interval"'
  same "$(property MainPID) $(property ActiveState)" "$pid active"
  sed -i 's/intervall/interval/' "$root/etc/vm-autoscale/config.yaml"
  inside systemctl reload vm-autoscale
  eventually "the new file is in force" journal_says 'config.yaml'
  same "$(property MainPID)" "$pid"
}

it_is_not_started_again_and_again_on_a_configuration_that_cannot_be_used() {
  run_service
  echo 'nonsense: 1' >>"$root/etc/vm-autoscale/config.yaml"
  inside systemctl restart vm-autoscale && { echo "it started"; return 1; }
  eventually "it has failed" is_in_state failed
  same "$(property ExecMainStatus) $(property NRestarts)" "78 0"
}

it_does_not_start_beside_an_offline_command_however_often_it_tries() {
  run_service retry <<<$'[Service]\nRestart=no'
  inside systemctl stop vm-autoscale
  inside mkdir -p /run/vm-autoscale
  inside systemd-run -q --unit=offline flock /run/vm-autoscale/lock sh -c 'touch /srv/locked; sleep 600'
  eventually "the lock is held" test -e "$root/srv/locked"
  for attempt in 1 2; do
    inside systemctl start vm-autoscale && { echo "attempt $attempt started the agent"; return 1; }
  done
  inside systemctl stop offline
  inside systemctl start vm-autoscale
}

it_stops_within_its_limit_and_ends_the_change_in_hand() {
  simulate_node
  fault 'command: qm, args: set 101 --vcpus, times: 1, at: locked, do: delay, seconds: 4'
  boot_systemd
  start_node
  inside apt-get install -qy /packages/new.deb
  eventually "a change is in hand" grep -qs . "$root$node/var/lib/pve-sim/faults.log"
  inside systemctl stop vm-autoscale
  same "$(property Result) $(property ExecMainStatus)" "success 0"
  journal | says 'vCPUs .*applied in ([4-9]|[1-9][0-9])'
  journal | tail -n 1 | says 'stopped: SIGTERM'
}

it_shares_its_credentials_with_notify_test() {
  run_service credential <<'UNIT'
[Service]
SetCredential=hook:not-an-address
UNIT
  inside ln -s /run/credentials "$node/run/credentials"
  echo 'notify: {channels: {hook: {type: webhook, url: {credential: hook}}}}' >"$root/etc/vm-autoscale/config.yaml"
  { inside vm-autoscale --root $node notify-test || true; } | says 'not a valid address'
}

it_restarts_on_upgrade_with_the_edited_configuration_and_its_state() {
  simulate_node
  boot_systemd
  start_node
  inside apt-get install -qy /packages/old.deb
  eventually "the guest has 8 vCPUs" journal_says 'vCPUs [0-9.]+ → 8.*applied'
  pid=$(property MainPID)
  state=$root/var/lib/vm-autoscale
  began=$(stat -c %W "$state/history.db")
  echo 'check_interval: 2s' >>"$root/etc/vm-autoscale/config.yaml"
  inside apt-get install -qy /packages/new.deb
  same "$(property ActiveState)" active
  [ "$(property MainPID)" != "$pid" ]
  same "$(stat -c %W "$state/history.db")" "$began"
  [ -s "$state/history.jsonl" ] && [ -s "$state/memory.json" ]
  says 'check_interval: 2s' <"$root/etc/vm-autoscale/config.yaml"
  conf | says '^vcpus: 8$'
}

# The value that the simulated node itself has for a field of VM 117.
guest() {
  python3 -c 'import json, sys; print(int(json.load(sys.stdin)["vms"]["117"][sys.argv[1]]))' "$1" \
    <"$root$node/var/lib/pve-sim/truth.json"
}

# Lets the programs of VM 117 take 100 MiB more, as long as they fit. Succeeds once it has $1 vCPUs and $2 MiB.
grows_to() {
  local order=$root$node/var/lib/pve-sim/control/$EPOCHREALTIME
  used=$((used + 100))
  [ $((used + 400)) -le "$(guest total_mib)" ] || used=$((used - 100))
  echo "{\"do\": \"load\", \"vm\": 117, \"load\": {\"cpu\": $1, \"memory_mib\": $used}}" >"$order.new"
  mv "$order.new" "$order.json"
  [ "$(guest vcpus_online)" -ge "$1" ] && [ $(($(guest balloon_mib) + $(guest plugged_mib))) -ge "$2" ]
}

# Succeeds once VM 117 has $1 vCPUs for a load that takes little memory.
is_busy_with() {
  used=500
  grows_to "$1" 0
}

# Follows the README's quick start with the package $1, for a stock VM of 2 cores and 4 GiB.
follow_quick_start() {
  simulate_node
  cat >"$root$node/var/lib/pve-sim/scenario.yaml" <<'YAML'
node: {cpus: 16}
vms:
  117:
    config: "agent: 1\ncores: 2\nmemory: 4096\nname: erp\nostype: l26\n"
    load: {cpu: 0.1, memory_mib: 600.0}
YAML
  used=600
  boot_systemd
  start_node
  inside apt-get install -qy "/packages/$1.deb"
  awk '/^```yaml/ {inside = 1; next} inside && /^```/ {exit} inside' "$here/../../../README.md" >"$root/etc/vm-autoscale/config.yaml"
  inside systemctl reload vm-autoscale
  eventually "the journal asks for a power cycle" journal_says 'qm reboot 117'
  inside "$node/usr/sbin/qm" reboot 117
  eventually "the range works" journal_says 'VM 117: memory can reach the 8 GiB'
}

it_scales_a_vm_from_the_file_of_the_readme() {
  follow_quick_start new
  eventually "the guest has its maximums" grows_to 4 8192
  same "$(guest oom_kills)" 0
}

it_keeps_a_grown_vm_over_an_upgrade_and_can_undo_its_preparation() {
  follow_quick_start old
  eventually "the guest has grown" grows_to 3 5120
  inside apt-get install -qy /packages/new.deb
  eventually "the guest has its maximums" grows_to 4 8192
  same "$(guest oom_kills)" 0

  # After a power cycle, the VM has the admin's sizes in its file, and grows as before.
  used=600
  grows_to 0 0
  inside "$node/usr/sbin/qm" reboot 117
  inside "$node/usr/sbin/qm" config 117 | grep -E '^(cores|memory):' >"$work/options"
  same "$(cat "$work/options")" $'cores: 2\nmemory: 4096'
  # Memory that rises together with the load would hold the vCPUs back.
  eventually "the guest has its vCPUs again" is_busy_with 4
  eventually "the guest has its maximums again" grows_to 4 8192
  same "$(guest oom_kills)" 0

  inside "$node/usr/sbin/qm" shutdown 117
  inside vm-autoscale --root "$node" release 117 --undo-prepare
  inside "$node/usr/sbin/qm" config 117 | grep -E '^(args|cores|vcpus|memory|balloon|shares|hotplug):' >"$work/options"
  same "$(cat "$work/options")" $'cores: 2\nmemory: 4096'
  inside apt-get remove -qy vm-autoscale
  is_in_state inactive
  inside "$node/usr/sbin/qm" start 117
}

it_stays_disabled_or_masked_over_an_upgrade() {
  boot_systemd
  inside apt-get install -qy /packages/old.deb
  inside systemctl disable -q vm-autoscale
  inside apt-get install -qy /packages/new.deb
  same "$(inside systemctl is-enabled vm-autoscale || true)" disabled
}

it_is_stopped_when_removed_and_started_when_installed_again() {
  run_service
  inside apt-get remove -qy vm-autoscale
  is_in_state inactive
  inside apt-get install -qy /packages/new.deb
  is_in_state active
  inside apt-get purge -qy vm-autoscale
  gone var/lib/vm-autoscale
  gone etc/vm-autoscale
  inside test ! -e /run/vm-autoscale
}

it_has_a_unit_that_systemd_understands_in_full() {
  boot_systemd
  inside apt-get install -qy /packages/new.deb
  inside systemd-analyze verify --man=no vm-autoscale.service 2>&1 | does_not_say 'vm-autoscale'
}

it_has_the_exposure_that_the_documentation_tells() {
  boot_systemd
  inside apt-get install -qy /packages/new.deb
  inside systemd-analyze security --no-pager vm-autoscale.service >"$work/exposure"
  found=$(sed -n 's/.*exposure level for vm-autoscale.service: \([0-9.]*\) .*/\1/p' "$work/exposure")
  grep -qF "| $SUITE | $found |" "$here/../../../docs/figures.md" || { echo "found $found"; cat "$work/exposure"; return 1; }
}

# The paths that `qm set` writes (each by its source), and paths that no process of the unit needs to write.
it_lets_qm_write_what_it_must_and_nothing_else() {
  pretend_qm_writes
  boot_systemd
  inside mkdir -p /etc/pve /run/qemu-server /run/lock/qemu-server /var/log/pve/tasks
  inside mount -t tmpfs pve /etc/pve
  probe && says '^all done$' <"$work/probe"
  does_not_say 'cannot|could' <"$work/probe"
}

# pmxcfs is restarted at each upgrade of pve-cluster. A unit that holds a mount of its own over /etc/pve keeps the
# dead one: "Transport endpoint is not connected" until the unit is started again.
it_sees_a_cluster_file_system_that_is_mounted_later_or_again() {
  boot_systemd
  inside mkdir -p /etc/pve
  inside mount -t tmpfs first /etc/pve
  unit_with_sandbox "while sleep 0.1; do cat /etc/pve/which >/srv/seen; touch /etc/pve/written; done" simple
  inside systemctl start sandbox-probe
  sees() { inside sh -c "echo $1 >/etc/pve/which; sleep 0.3; grep -qx $1 /srv/seen && test -e /etc/pve/written"; }
  eventually "the first mount is seen and written" sees first
  inside umount -l /etc/pve
  inside mount -t tmpfs second /etc/pve
  eventually "the second mount is seen and written" sees second
  inside umount -l /etc/pve
}

# The unit's own sandbox around a shell script.
unit_with_sandbox() {
  mkdir -p "$root/etc/systemd/system"
  printf '#!/bin/sh\n%s\n' "$1" >"$root/usr/local/bin/sandbox-probe"
  chmod 755 "$root/usr/local/bin/sandbox-probe"
  sed -e "s/^Type=.*/Type=$2/" -e 's|^ExecStart=.*|ExecStart=/usr/local/bin/sandbox-probe|' \
    -e '/^ConditionPathExists=/d; /^Restart/d; /^WatchdogSec=/d; /^ExecReload=/d' \
    "$here/../../../debian/vm-autoscale.service" >"$root/etc/systemd/system/sandbox-probe.service"
  inside systemctl daemon-reload
}

pretend_qm_writes() {
  cat >"$work/writes" <<'SH'
may() { "$@" || echo "cannot: $*"; }
may_not() { "$@" 2>/dev/null && echo "could: $*"; }
writes() { mkdir -p "$(dirname "$1")" && touch "$1" && rm "$1"; }
may writes /etc/pve/nodes/pve1/qemu-server/101.conf.tmp
may writes /run/qemu-server/101.pid
may writes /run/lock/qemu-server/lock-101.conf
may writes /run/lock/pve-manager/pve-storage
may writes /var/lock/qemu-server/lock-102.conf
may writes /var/log/pve/tasks/active
may chown www-data:www-data /var/log/pve/tasks
may writes /dev/shm/qb-1
may writes /var/lib/vm-autoscale/memory.json
may writes /run/vm-autoscale/state.json
may test -r /proc/1/stat -a -r /proc/stat -a -r /proc/meminfo
may test -r /proc/pressure/cpu
may ls /proc/1/task >/dev/null
may test -r /sys/fs/cgroup/cgroup.controllers
may sh -c 'echo 0 >/proc/sys/vm/nr_hugepages'
may_not writes /usr/bin/evil
may_not writes /boot/evil
may_not writes /etc/systemd/system/evil.service
may_not writes /etc/ssh/evil
may_not writes /etc/vm-autoscale/config.yaml.new
may_not writes /root/evil
may_not unshare --user true
may_not date -s '2020-01-01'
echo "all done"
SH
}

probe() {
  inside mkdir -p /etc/ssh /etc/vm-autoscale
  unit_with_sandbox "$(cat "$work/writes")" oneshot
  inside systemctl start sandbox-probe || true
  journal_of sandbox-probe >"$work/probe"
  cat "$work/probe"
}

# --- The web page, a service of its own.

web_unit=vm-autoscale-web.service
# PrivateUsers is off here: this systemd runs in a chroot, where the kernel refuses user namespaces.

it_serves_the_page_once_that_is_enabled_and_goes_on_when_the_page_is_killed() {
  simulate_node
  mkdir -p "$root/etc/systemd/system/$web_unit.d"
  printf '[Service]\nPrivateUsers=no\nExecStart=\nExecStart=/usr/bin/vm-autoscale --root %s web --listen 127.0.0.1:0\nRestartSec=0\n' "$node" \
    >"$root/etc/systemd/system/$web_unit.d/simulated.conf"
  boot_systemd
  start_node
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=pve1 \
    -keyout "$root$node/etc/pve/local/pve-ssl.key" -out "$root$node/etc/pve/local/pve-ssl.pem" 2>/dev/null
  inside apt-get install -qy /packages/new.deb
  same "$(inside systemctl is-enabled "$web_unit" || true) $(inside systemctl is-active "$web_unit" || true)" "disabled inactive"
  inside systemctl enable -q --now "$web_unit"
  eventually "the journal has the port" journal_has_port
  page | says 'HTTP/1.1 200 OK'
  page api/v1/node | says '"code":"login"'
  agent=$(property MainPID)
  inside systemctl reload vm-autoscale
  page api/v1/node | says '"code":"login"'
  { inside vm-autoscale --root "$node" pause --offline 2>&1 || true; } | says "process $agent"
  page api/v1/node | says '"code":"login"'
  inside systemctl kill -s KILL "$web_unit"
  eventually "the page is served again" page_is_up
  same "$(property MainPID) $(property ActiveState)" "$agent active"
  inside systemctl stop vm-autoscale
  inside test ! -e /run/vm-autoscale/state.json
  inside systemctl show -P Wants "$web_unit" | does_not_say 'vm-autoscale.service'
}

# Prints the answer of the web server to a GET. The server chooses its port.
page() {
  local port
  port=$(journal_of "${web_unit%.service}" | sed -n 's|.*https://127.0.0.1:\([0-9]*\).*|\1|p' | tail -n 1)
  printf 'GET /%s HTTP/1.1\r\nHost: pve1\r\nConnection: close\r\n\r\n' "${1:-}" |
    timeout 10 openssl s_client -quiet -connect "127.0.0.1:$port" 2>/dev/null
}
journal_has_port() { journal_of "${web_unit%.service}" | grep 'https://127.0.0.1:' >/dev/null; }
page_is_up() { page | grep 'HTTP/1.1 200 OK' >/dev/null; }

it_gives_the_page_no_right_on_the_node() {
  boot_systemd
  inside apt-get install -qy /packages/new.deb
  inside systemd-analyze security --no-pager --threshold=15 "$web_unit" >"$work/exposure" || { cat "$work/exposure"; return 1; }
  inside mkdir -p /etc/pve /var/lib/vm-autoscale
  for file in /etc/pve/user.cfg /etc/vm-autoscale/other.yaml /var/lib/vm-autoscale/other; do
    inside sh -c "echo secret >$file && chmod 644 $file"
  done
  cat >"$root/usr/local/bin/page-probe" <<'SH'
#!/bin/sh
may_not() { "$@" >/dev/null 2>&1 && echo "could: $*"; }
may_not cat /etc/pve/user.cfg
may_not cat /etc/vm-autoscale/other.yaml
may_not cat /var/lib/vm-autoscale/other
may_not cat /proc/1/environ
may_not touch /tmp/../var/tmp/../lib/evil
may_not unshare --user true
# ptrace(PTRACE_ATTACH, 1), and sockets that see or forge packets.
may_not perl -e 'exit(syscall(101, 16, 1, 0, 0) == -1)'
may_not perl -e 'use Socket; socket(S, AF_INET, SOCK_RAW, 1) or exit 1'
may_not perl -e 'use Socket; socket(S, 17, SOCK_RAW, 768) or exit 1'
test -r /usr/bin/vm-autoscale && echo "all done"
SH
  chmod 755 "$root/usr/local/bin/page-probe"
  sed -e 's/^Type=.*/Type=oneshot/' -e 's|^ExecStart=.*|ExecStart=/usr/local/bin/page-probe|' -e '/^Restart/d; /^ExecReload=/d; /^PrivateUsers=/d' \
    "$here/../../../debian/$web_unit" >"$root/etc/systemd/system/page-probe.service"
  inside systemctl daemon-reload
  inside systemctl start page-probe || true
  journal_of page-probe >"$work/probe"
  same "$(cat "$work/probe")" "all done"
}

run_tests
