#!/bin/bash
# The Ansible role of contrib/, by ansible-core from PyPI, on a root in which the package is installed.
source "$(dirname "$0")/lib.sh"

ansible=$(dirname "$RESULTS")/ansible
dpkg-deb -x "$DEB" "$work/unpacked"

# Runs the role; the arguments are variables and options.
play() {
  [ -x "$ansible/bin/ansible-playbook" ] || skip "ansible-core is not installed under $ansible"
  printf -- '- hosts: localhost\n  connection: local\n  roles: [vm_autoscale]\n' >"$work/play.yml"
  ANSIBLE_ROLES_PATH=$here/../../../contrib/ansible/roles ANSIBLE_LOCALHOST_WARNING=false HOME=$work LC_ALL=C.UTF-8 \
    ANSIBLE_INVENTORY_UNPARSED_WARNING=false "$ansible/bin/ansible-playbook" "$work/play.yml" \
    -e "{vm_autoscale_root: $root, vm_autoscale_program: '$work/unpacked/usr/bin/vm-autoscale --root $root'}" \
    -e '{vm_autoscale_manage_package: false, vm_autoscale_manage_service: false}' "$@"
}

shared='{"vm_autoscale_cluster_config": {"profiles": {"default": {"memory": {"max": "16GiB"}}}}}'
own='{"vm_autoscale_config": {"host": {"reserve_memory": "4GiB"}}}'

it_writes_both_files_once_and_changes_nothing_the_second_time() {
  in_root apt-get install -qy /packages/new.deb
  mkdir -p "$root/etc/pve"
  play -e "$shared" -e "$own" | says 'changed=4 '
  says 'reserve_memory: 4GiB' <"$root/etc/vm-autoscale/config.yaml"
  says 'max: 16GiB' <"$root/etc/pve/vm-autoscale/config.yaml"
  gone etc/pve/vm-autoscale/config.yaml.new
  same "$(stat -c %a "$root/etc/vm-autoscale/config.yaml")" 640
  play -e "$shared" -e "$own" | says 'changed=0 '
  play -e "$shared" -e "$own" --check | says 'changed=0 '
}

it_never_puts_a_faulty_file_into_place() {
  in_root apt-get install -qy /packages/new.deb
  mkdir -p "$root/etc/pve"
  play -e "$shared" -e "$own"
  play -e '{"vm_autoscale_config": {"hosst": {}}}' >"$work/out" && { echo "it was taken"; return 1; }
  says 'did you mean' <"$work/out"
  says 'reserve_memory: 4GiB' <"$root/etc/vm-autoscale/config.yaml"
  # Settings of the cluster that contradict those of the node are as faulty.
  play -e '{"vm_autoscale_config": {"profiles": {"default": {"memory": {"min": "8GiB"}}}}}'
  play -e '{"vm_autoscale_cluster_config": {"profiles": {"default": {"memory": {"max": "4GiB"}}}}}' >"$work/out" &&
    { echo "it was taken"; return 1; }
  says 'max: 16GiB' <"$root/etc/pve/vm-autoscale/config.yaml"
}

it_leaves_the_file_of_the_node_alone_without_settings_for_it() {
  in_root apt-get install -qy /packages/new.deb
  mkdir -p "$root/etc/pve"
  echo 'host: {reserve_memory: 3GiB}' >"$root/etc/vm-autoscale/config.yaml"
  play -e "$shared"
  same "$(cat "$root/etc/vm-autoscale/config.yaml")" 'host: {reserve_memory: 3GiB}'
}

it_configures_a_node_whose_agent_keeps_to_the_new_limits() {
  local node=$work/node program=$work/unpacked/usr/bin/vm-autoscale
  mkdir -p "$node/var/lib/pve-sim" "$node/etc/vm-autoscale"
  cat >"$node/var/lib/pve-sim/scenario.yaml" <<'YAML'
node: {cpus: 16}
vms:
  101:
    config: "tags: autoscale\ncores: 8\nvcpus: 1\nsockets: 1\nhotplug: disk,network,usb,cpu\nmemory: 2048\nostype: l26\n"
    guest: {onlines_vcpus: true}
    load: {cpu: 8.0}
YAML
  "$PVE_SIM" node --root "$node" &
  trap 'kill $(jobs -p)' EXIT
  eventually "the simulated node is up" test -S "$node/run/qemu-server/101.qmp"
  play -e '{"vm_autoscale_cluster_config": {"profiles": {"default": {"cpu": {"max": 5}}}}}' \
    -e '{"vm_autoscale_config": {"profiles": {"default": {"cpu": {"max": 3}}}}}' \
    -e "{vm_autoscale_root: $node, vm_autoscale_program: '$program --root $node'}" | says 'changed=4 '
  "$program" --root "$node" run &
  eventually "the VM has all that it may have" grep -q '^vcpus: 3$' "$node/etc/pve/local/qemu-server/101.conf"
  "$program" --root "$node" explain 101 | says 'up to 3 cores'
}

run_tests
