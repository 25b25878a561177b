---
- name: Copy the key of the repository
  ansible.builtin.copy:
    src: "{{ vm_autoscale_keyring }}"
    dest: /usr/share/keyrings/vm-autoscale-archive-keyring.gpg
    owner: root
    group: root
    mode: "0644"
  when: vm_autoscale_manage_package | bool and vm_autoscale_repository | length > 0

- name: Install what the next task needs on the node
  ansible.builtin.apt:
    name: python3-debian
    state: present
    update_cache: true
    cache_valid_time: 86400
  when: vm_autoscale_manage_package | bool and vm_autoscale_repository | length > 0

- name: Add the repository
  ansible.builtin.deb822_repository:
    name: vm-autoscale
    types: deb
    uris: "{{ vm_autoscale_repository }}"
    suites: "{{ ansible_facts['distribution_release'] }}"
    components: main
    architectures: amd64
    signed_by: /usr/share/keyrings/vm-autoscale-archive-keyring.gpg
  register: vm_autoscale_source
  when: vm_autoscale_manage_package | bool and vm_autoscale_repository | length > 0

- name: Install the package
  ansible.builtin.apt:
    name: vm-autoscale
    state: present
    update_cache: "{{ vm_autoscale_source is changed }}"
  when: vm_autoscale_manage_package | bool

# Before the node's own file, which goes over it. One node writes it for all.
- name: Make the directory that all nodes share
  ansible.builtin.file:
    path: "{{ vm_autoscale_root }}/etc/pve/vm-autoscale"
    state: directory
  run_once: true
  when: vm_autoscale_cluster_config | length > 0

# /etc/pve rejects changes of owner and mode, so Ansible's copy module fails there.
- name: Check the settings that all nodes share
  ansible.builtin.copy:
    content: "{{ vm_autoscale_cluster_config | to_nice_yaml(indent=2) }}"
    dest: "{{ vm_autoscale_root }}/etc/vm-autoscale/cluster-config.yaml"
    owner: root
    group: root
    mode: "0640"
    validate: "{{ vm_autoscale_program }} check-config --quiet --cluster %s"
  run_once: true
  when: vm_autoscale_cluster_config | length > 0

- name: Compare the new settings with the active settings
  ansible.builtin.command:
    argv:
      - cmp
      - --silent
      - "{{ vm_autoscale_root }}/etc/vm-autoscale/cluster-config.yaml"
      - "{{ vm_autoscale_root }}/etc/pve/vm-autoscale/config.yaml"
  register: vm_autoscale_shared
  changed_when: false
  failed_when: false
  run_once: true
  when: vm_autoscale_cluster_config | length > 0

- name: Write the settings that all nodes share
  ansible.builtin.shell: >-
    cp {{ (vm_autoscale_root ~ '/etc/vm-autoscale/cluster-config.yaml') | quote }}
    {{ (vm_autoscale_root ~ '/etc/pve/vm-autoscale/config.yaml.new') | quote }} &&
    mv {{ (vm_autoscale_root ~ '/etc/pve/vm-autoscale/config.yaml.new') | quote }}
    {{ (vm_autoscale_root ~ '/etc/pve/vm-autoscale/config.yaml') | quote }}
  run_once: true
  notify: Reload vm-autoscale
  changed_when: true
  when: vm_autoscale_cluster_config | length > 0 and vm_autoscale_shared.rc | default(0) != 0

# A faulty file never gets into place: the task fails with the faults and their lines.
- name: Write the node's own configuration
  ansible.builtin.copy:
    content: "{{ vm_autoscale_config | to_nice_yaml(indent=2) }}"
    dest: "{{ vm_autoscale_root }}/etc/vm-autoscale/config.yaml"
    owner: root
    group: root
    mode: "0640"
    validate: "{{ vm_autoscale_program }} check-config --quiet %s"
  notify: Reload vm-autoscale
  when: vm_autoscale_config | length > 0

- name: Enable and start the service
  ansible.builtin.systemd_service:
    name: vm-autoscale
    enabled: true
    state: started
  when: vm_autoscale_manage_service | bool
