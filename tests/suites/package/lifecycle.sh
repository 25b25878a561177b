#!/bin/bash
# Checks the files after install, upgrade, remove, reinstall and purge, in a root where no systemd runs.
source "$(dirname "$0")/lib.sh"

install_new() { in_root apt-get install -qy /packages/new.deb; }
install_old() { in_root apt-get install -qy /packages/old.deb; }

edit_config() { echo "check_interval: 7s" >>"$root/etc/vm-autoscale/config.yaml"; }

# A node's /etc/pve, as far as the maintainer scripts look at it.
pretend_proxmox() {
  mkdir -p "$root/usr/sbin" "$root/etc/pve/nodes/pve1/"{qemu-server,lxc} "$root/etc/pve/vm-autoscale/vms"
  printf '#!/bin/sh\n' >"$root/usr/sbin/qm"
  chmod 755 "$root/usr/sbin/qm"
  ln -sfn nodes/pve1 "$root/etc/pve/local"
}

# Guest $1 runs on this node and has a baseline. A container has $2 = lxc.
take_over() {
  touch "$root/etc/pve/nodes/pve1/${2:-qemu-server}/$1.conf"
  echo '{}' >"$root/etc/pve/vm-autoscale/vms/$1.json"
}

status_of_package() { in_root dpkg-query -W -f '${db:Status-Status}' vm-autoscale; }

it_puts_each_file_where_it_belongs_with_its_mode_and_owner() {
  install_new
  # shellcheck disable=SC2016
  in_root sh -c 'dpkg -L vm-autoscale | while read -r f; do [ -d "$f" ] || stat -c "%a %U:%G %n" "$f"; done' |
    sort -k3 >"$work/files"
  # And every page of the documentation.
  (cd "$here/../../../docs" && printf '644 root:root /usr/share/doc/vm-autoscale/docs/%s\n' *.md) |
    sort -k3 - "$here/files.txt" >"$work/expected"
  same "$(cat "$work/files")" "$(cat "$work/expected")"
  same "$(stat -c '%a %U:%G' "$root/etc/vm-autoscale")" "750 root:root"
}

it_installs_the_configuration_for_root_only_unless_there_is_one() {
  install_new
  cmp "$root/etc/vm-autoscale/config.yaml" "$here/../../../etc/vm-autoscale/config.yaml"
  same "$(stat -c '%a %U:%G' "$root/etc/vm-autoscale/config.yaml")" "640 root:root"
  in_root apt-get purge -qy vm-autoscale
  mkdir "$root/etc/vm-autoscale"
  edit_config
  install_new
  same "$(cat "$root/etc/vm-autoscale/config.yaml")" "check_interval: 7s"
}

# Up to 0.4.0, the configuration was a conffile.
it_keeps_the_conffile_of_an_earlier_release_without_a_question() {
  dpkg-deb -R "$OLD_DEB" "$work/earlier"
  install -D /dev/stdin "$work/earlier/etc/vm-autoscale/config.yaml" <<<'select: {tags: [autoscale]}'
  echo /etc/vm-autoscale/config.yaml >"$work/earlier/DEBIAN/conffiles"
  dpkg-deb --root-owner-group -Znone -b "$work/earlier" "$root/earlier.deb"
  in_root apt-get install -qy /earlier.deb
  edit_config
  install_new
  same "$(status_of_package)" installed
  same "$(cat "$root/etc/vm-autoscale/config.yaml")" $'select: {tags: [autoscale]}\ncheck_interval: 7s'
  in_root apt-get purge -qy vm-autoscale
  gone etc/vm-autoscale
}

# Up to 0.7.0, the installed file had a `select.tags`, which would override that of the cluster.
it_lets_the_cluster_choose_the_tags_after_an_upgrade() {
  install_old
  local file=$root/etc/vm-autoscale/config.yaml
  printf '# its own configuration says (sockets x cores, memory).\nselect:\n  tags: [autoscale]\n  vms: [117]\n' >"$file"
  install_new
  same "$(tail -n 3 "$file")" $'select:\n  # tags: [autoscale]\n  vms: [117]'
}

it_replaces_the_file_of_the_last_release_only_if_nobody_has_edited_it() {
  install_old
  local file=$root/etc/vm-autoscale/config.yaml released=$here/../../data/releases/f51ab2ee/installed.yaml
  cat "$released" >"$file"
  install_new
  cmp "$file" "$here/../../../etc/vm-autoscale/config.yaml"
  same "$(stat -c %a "$file")" 640

  cat "$released" >"$file"
  edit_config
  in_root apt-get install -qy --reinstall /packages/new.deb
  same "$(cat "$file")" "$(cat "$released" && echo 'check_interval: 7s')"
}

it_ships_no_part_of_the_simulated_node() {
  dpkg-deb -c "$DEB" | does_not_say 'pve-sim'
}

it_installs_where_proxmox_is_not_and_says_what_is_missing() {
  install_new | says 'this is not a Proxmox VE node \(/usr/sbin/qm is missing\): the service does not start'
  same "$(status_of_package)" installed
}

it_tells_how_to_begin_on_a_node_once() {
  pretend_proxmox
  install_old | says 'changes nothing until a VM or container opts in'
  install_new | does_not_say 'opts in'
}

it_runs_in_this_debian() {
  install_new
  in_root vm-autoscale --version | says "^vm-autoscale [0-9]"
  in_root vm-autoscale check-config --quiet
  in_root vm-autoscale completions bash | cmp - "$root/usr/share/bash-completion/completions/vm-autoscale"
}

it_says_why_it_cannot_run_without_proxmox() {
  install_new
  in_root vm-autoscale run --once >"$work/out" 2>&1 && { echo "it ran"; return 1; }
  says '/etc/pve' <"$work/out"
}

it_keeps_an_edited_configuration_over_an_upgrade_that_nobody_watches() {
  install_old
  edit_config
  chmod 600 "$root/etc/vm-autoscale/config.yaml"
  chmod 755 "$root/etc/vm-autoscale"
  install_new
  same "$(status_of_package)" installed
  says 'check_interval: 7s' <"$root/etc/vm-autoscale/config.yaml"
  same "$(stat -c %a "$root/etc/vm-autoscale/config.yaml" "$root/etc/vm-autoscale" | xargs)" "600 755"
}

it_keeps_configuration_and_history_when_it_is_removed_and_has_them_again_afterwards() {
  install_new
  edit_config
  mkdir -p "$root/var/lib/vm-autoscale"
  touch "$root/var/lib/vm-autoscale/memory.json"
  in_root apt-get remove -qy vm-autoscale
  gone usr/bin/vm-autoscale
  gone usr/share/vm-autoscale
  says 'check_interval: 7s' <"$root/etc/vm-autoscale/config.yaml"
  install_new
  says 'check_interval: 7s' <"$root/etc/vm-autoscale/config.yaml"
  [ -e "$root/var/lib/vm-autoscale/memory.json" ]
}

it_says_on_removal_which_guests_keep_what_it_gave_them() {
  pretend_proxmox
  install_new
  in_root apt-get remove -qy vm-autoscale | does_not_say 'keep the CPU'
  install_new
  take_over 101
  take_over 1000
  take_over 200 lxc
  echo '{}' >"$root/etc/pve/vm-autoscale/vms/102.json" # runs on another node
  in_root apt-get remove -qy vm-autoscale >"$work/out"
  says 'that vm-autoscale set: 101 200 1000$' <"$work/out"
  says 'vm-autoscale release --all' <"$work/out"
  [ -e "$root/etc/pve/vm-autoscale/vms/101.json" ]
}

# Replaces the installed program by one that only notes its arguments in /calls.
note_calls() {
  printf '#!/bin/sh\necho "$*" >>/calls\n' >"$root/usr/bin/vm-autoscale"
  : >"$root/calls"
}

# Removes the package on a terminal, with the answer $1.
remove_on_terminal() {
  local remove="unshare --mount --pid --fork --mount-proc=$root/proc chroot $root apt-get remove -qy vm-autoscale"
  : >"$work/terminal"
  # apt discards what is typed before the question.
  {
    timeout 60 sh -c 'until grep -q Y/n "$0"; do sleep 0.1; done' "$work/terminal"
    echo "$1"
  } | env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin TERM=dumb script -qfec "$remove" "$work/terminal"
}

it_releases_and_undoes_on_removal_without_a_terminal() {
  pretend_proxmox
  install_new
  note_calls
  in_root apt-get remove -qy vm-autoscale
  says '^release --all --undo-prepare --offline$' <"$root/calls"
}

it_releases_on_a_terminal_unless_the_answer_is_no() {
  pretend_proxmox
  install_new
  note_calls
  remove_on_terminal n | says 'undo their preparations\? \[Y/n\]'
  does_not_say 'offline' <"$root/calls"
  install_new
  note_calls
  remove_on_terminal ''
  says '^release --all --undo-prepare --offline$' <"$root/calls"
  gone usr/bin/vm-autoscale
}

it_stays_installed_while_a_release_waits_for_memory() {
  pretend_proxmox
  install_new
  take_over 101
  note_calls
  install -D /dev/null "$root/var/lib/vm-autoscale/releases/101.json"
  { in_root apt-get remove -qy vm-autoscale || true; } | says 'stays installed'
  same "$(status_of_package)" installed
}

it_releases_nothing_and_says_nothing_of_guests_when_it_is_upgraded() {
  pretend_proxmox
  take_over 101
  install_old
  note_calls
  install_new | does_not_say 'that vm-autoscale set'
  does_not_say 'release' <"$root/calls"
}

it_leaves_nothing_behind_when_it_is_purged() {
  install_new
  edit_config
  mkdir -p "$root/var/lib/vm-autoscale"
  echo secret >"$root/etc/vm-autoscale/gotify.token"
  in_root apt-get purge -qy vm-autoscale
  same "$(find "$root" -xdev -name '*vm-autoscale*' -not -path "$root/proc/*" -not -path "$root/var/lib/apt/*" \
    -not -path "$root/var/log/*" | sort)" ""
}

it_keeps_the_ledger_when_it_is_purged() {
  install_new
  mkdir -p "$root/var/lib/vm-autoscale"
  echo rows >"$root/var/lib/vm-autoscale/ledger.db"
  echo log >"$root/var/lib/vm-autoscale/ledger.db-wal"
  in_root apt-get purge -qy vm-autoscale | says 'moved to /var/backups/vm-autoscale-ledger'
  same "$(cat "$root"/var/backups/vm-autoscale-ledger.*/ledger.db{,-wal})" $'rows\nlog'
}

it_names_the_command_that_clears_the_cluster_on_the_last_node() {
  pretend_proxmox
  install_new
  take_over 101
  mkdir -p "$root/etc/pve/vm-autoscale/nodes"
  touch "$root/etc/pve/vm-autoscale/nodes/pve1.json"
  in_root apt-get purge -qy vm-autoscale | says 'To delete them.*: rm -r /etc/pve/vm-autoscale; rm -rf /etc/pve/priv/vm-autoscale\*$'
  gone etc/pve/vm-autoscale/nodes/pve1.json
  [ -e "$root/etc/pve/vm-autoscale/vms/101.json" ]
}

it_leaves_the_cluster_alone_while_other_nodes_have_it() {
  pretend_proxmox
  install_new
  mkdir -p "$root/etc/pve/vm-autoscale/nodes"
  touch "$root/etc/pve/vm-autoscale/nodes/pve1.json" "$root/etc/pve/vm-autoscale/nodes/pve2.json"
  in_root apt-get purge -qy vm-autoscale | does_not_say 'To delete them'
  [ -e "$root/etc/pve/vm-autoscale/nodes/pve2.json" ]
}

it_is_purged_where_the_cluster_refuses_writes() {
  pretend_proxmox
  install_new
  mkdir -p "$root/etc/pve/vm-autoscale/nodes/pve1.json" # rm -f fails on a directory
  in_root apt-get purge -qy vm-autoscale
  gone etc/vm-autoscale
}

it_has_maintainer_scripts_that_may_run_twice() {
  install_new
  for call in 'postinst configure' 'postinst configure 0.1.0-1' 'prerm upgrade 0.1.0-1' 'postinst abort-upgrade 0.1.0-1' \
    'prerm remove' 'postrm remove'; do
    for _ in 1 2; do
      # shellcheck disable=SC2086
      in_root env DPKG_MAINTSCRIPT_PACKAGE=vm-autoscale /var/lib/dpkg/info/vm-autoscale.$call
    done
  done
  in_root apt-get purge -qy vm-autoscale
}

it_has_manual_pages_that_format_without_complaint() {
  for page in man1/vm-autoscale.1 man5/vm-autoscale.yaml.5 man7/vm-autoscale-{ceiling,cluster,guests,methods,notifications}.7; do
    dpkg-deb --fsys-tarfile "$DEB" | tar -xO "./usr/share/man/$page.gz" | gunzip |
      MANWIDTH=80 man --warnings -l - 2>&1 >"$work/page" | does_not_say .
    says '^NAME' <"$work/page"
  done
}

run_tests
