# The helpers of node/tests: the two nodes, the README, the guests, the checks and the runner. All of it runs in the node.
# shellcheck shell=bash

# --- The nodes. This machine is first pve1, and becomes pve2 for the migration.

# The files of the present node's pve-sim.
simulator=/srv/simulator
# The agent's root directory: the files of Proxmox VE from the simulator, and those of the kernel from this machine.
agent_root=/srv/agent

install_node() {
  local directory checkout
  if grep -qw vmx /proc/cpuinfo; then modprobe kvm_intel; else modprobe kvm_amd; fi

  # The simulated pvedaemon reads these recordings at their path during the build.
  checkout=$(</opt/checkout)
  mkdir -p "$checkout"/tests/{data/recordings,models/simulated_node}
  ln -s /opt/auth "$checkout/tests/data/recordings/"

  mount -t tmpfs tmpfs /srv
  mkdir "$agent_root"
  for directory in "$simulator"/{etc,run,usr,var} /{boot,dev,lib,proc,sys}; do
    ln -s "$directory" "$agent_root/"
  done
  ln -s "$simulator/etc/pve" "$simulator/etc/vm-autoscale" /etc/
  ln -s "$simulator/run/qemu-server" /run/
  printf '#!/bin/sh\nexec %s/usr/sbin/qm "$@"\n' "$simulator" >/usr/sbin/qm
  printf '#!/bin/sh\nexec /opt/vm-autoscale "$@" --root %s\n' "$agent_root" >/usr/bin/vm-autoscale
  chmod +x /usr/sbin/qm /usr/bin/vm-autoscale
  cp /opt/vm-autoscale.service /etc/systemd/system/
  systemctl daemon-reload
}

# become_node NAME OTHER: starts the simulator of the node NAME, which has no guests yet.
become_node() {
  local name=$1 other=$2 kernel=(/boot/vmlinuz-*)
  local options="mitigations=off init_on_alloc=0 cryptomgr.notests nowatchdog no_timer_check i8042.noaux i8042.nokbd"
  local guest="{kernel: ${kernel[0]}, initrd: /opt/guest-initramfs, disk: /dev/vdb, is_installed: true, kernel_options: $options}"
  cat >"/srv/$name.yaml" <<END
node: {name: $name, cluster: lab, cpus: 4, memory_mib: 6000, base_memory_mib: 300, update_ms: 1000}
others: {$other: {}}
vms:
  117: {running: false, real: $guest}
  118: {running: false, real: $guest}
  999999: {running: false, real: $guest}
END
  mkdir "/srv/$name"
  ln -sfn "$name" "$simulator"
  systemd-run --quiet --unit="simulator-$name" --setenv=PATH="/opt:$PATH" --setenv=VM_AUTOSCALE_KVM=1 \
    /opt/pve-sim node --root "/srv/$name" --scenario "/srv/$name.yaml"
  until [ -e "$simulator/var/lib/pve-sim/truth.json" ]; do
    systemctl --quiet is-active "simulator-$name"
    sleep 0.2
  done
  mkdir -p /etc/pve/vm-autoscale
  install -m 640 /opt/config.yaml /etc/vm-autoscale/
}

# Gives the simulator a command (tests/models/simulated_node/node/command.rs), and waits until it has been carried out.
tell_simulator() {
  local file=$simulator/var/lib/pve-sim/control/suite
  echo "$1" >"$file.new"
  mv "$file.new" "$file.json"
  eventually "the simulator has carried out $1" test ! -e "$file.json"
  ! cat "$file.rejected" 2>/dev/null
}

# --- The README.

# readme HEADING LANGUAGE [NUMBER]: prints the first block of code in this language below the heading, or that with the number.
readme() {
  awk -v heading="$1" -v fence='```'"$2" -v wanted="${3:-1}" '
    /^```/ { in_block = !in_block; printing = in_block && in_section && $0 == fence && ++count == wanted; next }
    !in_block && sub(/^#+ /, "") { in_section = $0 == heading }
    printing { print; found = 1 }
    END { if (!found) { print "README.md has no such block below " heading >"/dev/stderr"; exit 1 } }
  ' /opt/README.md
}

# Runs the lines of standard input as an admin would type them.
type_in() {
  local lines
  lines=$(cat)
  [ -n "$lines" ] && bash -evc "$lines"
}

# --- The guests.

# converse SOCKET REQUEST LAST SECONDS: sends a line, and prints the answer up to the line that matches the pattern LAST.
converse() {
  local line answers status=1
  exec {answers}< <(exec socat -d0 -t "$4" - "UNIX-CONNECT:$1,shut-none" <<<"$2")
  while IFS= read -r line; do
    echo "$line"
    if [[ $line =~ $3 ]]; then
      status=0
      break
    fi
  done <&"$answers"
  kill $! 2>/dev/null || true
  exec {answers}<&-
  return $status
}

# in_guest VMID COMMAND [SECONDS]: runs a command of bash in the guest (guest/shell), with its output and its exit code.
in_guest() {
  local mark=request-$SRANDOM answer
  if ! answer=$(converse "/run/qemu-server/$1.serial0" $'\n'"$mark ${2@Q}" "$mark [0-9]+$" "${3:-60}"); then
    echo "VM $1 did not answer: $answer" >&2
    return 1
  fi
  printf %s "${answer%"$mark "*}"
  return "${answer##* }"
}

# ask_qemu SOCKET COMMAND [ARGUMENTS]: prints the answer to a command of QMP.
ask_qemu() {
  local request="{\"execute\": \"$2\", \"arguments\": ${3:-{\}}, \"id\": \"suite\"}"
  converse "$1" '{"execute": "qmp_capabilities"}'"$request" '"id": "suite"' 60
}

await_boot() {
  eventually "VM $1 has booted" in_guest "$1" true 2
}

# guest_has VMID FIGURE OPERATOR NUMBER: compares `cpus` (online), `memory` (total, in MiB) or `oom_kills`, as the guest sees them.
guest_has() {
  local value
  # shellcheck disable=SC2016 # The guest expands these.
  case $2 in
    cpus) value=$(in_guest "$1" nproc) ;;
    memory) value=$(in_guest "$1" 'read -r _ kib _ </proc/meminfo; echo $((kib / 1024))') ;;
    oom_kills) value=$(in_guest "$1" 'sed -n "s/^oom_kill //p" /proc/vmstat') ;;
  esac
  echo "VM $1 has $2: $value"
  test "$value" "$3" "$4"
}

qemu_pid() {
  cat "/run/qemu-server/$1.pid"
}

# The memory that the VM's QEMU occupies on the node, in KiB.
resident_kib() {
  ps -o rss= -p "$(qemu_pid "$1")"
}

# --- Checks.

# eventually WHAT COMMAND…: waits until the command succeeds, and prints its last output. The limit is by the node's clock.
eventually() {
  local what=$1 output limit=120 began=$SECONDS
  shift
  until output=$("$@" 2>&1); do
    if ((SECONDS - began > limit)); then
      printf '%s\ndid not happen within %s s: %s\n' "$output" $limit "$what"
      return 1
    fi
    sleep 1
  done
  echo "after $((SECONDS - began)) s: $what${output:+: $output}"
}

# Waits for a line in the journal of the running agent.
journal_says() {
  eventually "the journal says /$1/" journalctl --quiet --unit=vm-autoscale --invocation=0 --output=cat --lines=1 --grep="$1"
}

# Two texts are the same.
same() {
  [ "$1" = "$2" ] || { printf 'expected:\n%s\nfound:\n%s\n' "$2" "$1"; return 1; }
}

# --- Tests.

describe_node() {
  echo "--- vm-autoscale explain 117"
  timeout 20 vm-autoscale explain 117
  echo "--- the journal"
  journalctl --quiet --output=short-monotonic --lines=60 --unit=vm-autoscale --unit='simulator-*'
  tail -v -n 10 "$simulator"/var/lib/pve-sim/{qemu,console}-*.log
}

# Runs the functions of the script whose names begin with "it_", in their order. Each goes on where the one before it has ended, so
# none runs after a failure.
run_tests() {
  local passed=0 failed=0 tests test
  mapfile -t tests < <(sed -n 's/^\(it_[a-z0-9_]*\)() {$/\1/p' "$0")
  for test in "${tests[@]}"; do
    if [ $failed -gt 0 ]; then
      failed=$((failed + 1))
      echo "FAIL  ${test//_/ }: not run"
      continue
    fi
    # The test must not run in a condition, where bash would continue after a failed command.
    (
      set -Eeuo pipefail
      trap 'echo "failed in ${FUNCNAME[*]}, line $LINENO: $BASH_COMMAND" >&2' ERR
      "$test"
    ) </dev/null >/run/test.log 2>&1
    # shellcheck disable=SC2181
    if [ $? = 0 ]; then
      passed=$((passed + 1))
      echo "ok    ${test//_/ }"
    else
      failed=$((failed + 1))
      echo "FAIL  ${test//_/ }"
      { cat /run/test.log; describe_node; } </dev/null 2>&1 | sed 's/^/      /'
    fi
  done
  echo "$passed passed, $failed failed"
}
