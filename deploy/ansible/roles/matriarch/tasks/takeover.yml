---
- name: Check the host
  ansible.builtin.import_tasks: check.yml

- name: Read the state of the takeover
  ansible.builtin.import_tasks: takeover-state.yml

- name: Check that the play has all hosts, and a coordinator
  ansible.builtin.assert:
    that:
      - groups['matriarch'] | difference(ansible_play_hosts) | length == 0
      - matriarch_takeover_candidates | length > 0
      - not ansible_check_mode
    fail_msg: A takeover needs all hosts, and one with matriarch_group 0. Use neither --limit nor --check.
    quiet: true

- name: Check that no undo has been started
  ansible.builtin.assert:
    that: matriarch_phase not in ['released', 'returned']
    fail_msg: Complete takeover-undo.yml, and then remove Matriarch as 'matriarch runbook takeover' describes.
    quiet: true

- name: Check that the members belong to one cluster
  ansible.builtin.assert:
    that: ansible_play_hosts | map('extract', hostvars, 'matriarch_cluster') | select | unique | length <= 1
    fail_msg: The hosts were prepared for different clusters.
    quiet: true

- name: Choose the host that runs the commands
  ansible.builtin.set_fact:
    matriarch_seed: "{{ matriarch_takeover_candidates | first }}"

- name: Install Matriarch
  ansible.builtin.import_tasks: program.yml

- name: Prepare the hosts, unless a Patroni has been stopped already
  ansible.builtin.include_tasks: takeover-prepare.yml
  when: ansible_play_hosts | map('extract', hostvars, 'matriarch_phase') | difference(['', 'standing_by']) | length == 0

- name: Stop if only the check was requested, even if the takeover has begun
  ansible.builtin.meta: end_play
  when: matriarch_takeover_check_only | bool

- name: Enable and start Matriarch
  ansible.builtin.systemd:
    name: matriarch.service
    enabled: true
    state: started
  when: matriarch_member

- name: Replace Patroni
  when: inventory_hostname == matriarch_seed
  vars:
    matriarch_begin: "{{ ['matriarch', '--config', matriarch_config_file, 'takeover', 'begin']
      + matriarch_takeover_begin_flags }}"
    matriarch_problems: "{{ (matriarch_cluster_status.stdout | from_json).problems | default([], true)
      | selectattr('runbook', 'defined') | selectattr('runbook', 'eq', 'takeover') | map(attribute='code') | list }}"
  block:
    - name: Wait until all nodes answer and accept the takeover
      ansible.builtin.command:
        argv: "{{ matriarch_begin + ['--dry-run'] }}"
      register: matriarch_dry_run
      until: matriarch_dry_run.rc == 0
      retries: 10
      delay: 3
      changed_when: false

    - name: Read the cluster status
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status]
      register: matriarch_cluster_status
      changed_when: false

    - name: Begin the takeover
      ansible.builtin.command:
        argv: "{{ matriarch_begin + ['--yes'] }}"
      changed_when: matriarch_problems | difference(['takeover-unfinished']) | length > 0

    - name: Wait until the servers may be restarted
      ansible.builtin.include_tasks: healthy.yml
      when: matriarch_takeover_finish | bool

    - name: Finish the takeover
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", takeover, finish, --yes]
      changed_when: matriarch_problems | length > 0
      when: matriarch_takeover_finish | bool
