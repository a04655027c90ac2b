---
# If any host is already a member, the other hosts join its cluster. Otherwise the first coordinator creates the
# cluster, but only if every host of the inventory was checked: a member that is briefly unreachable must not lead to a
# second cluster.
- name: Find the existing members and choose the seed node
  ansible.builtin.set_fact:
    matriarch_members: "{{ ansible_play_hosts | select('in', matriarch_existing_members) | list }}"
    matriarch_seed: "{{ (matriarch_existing_members | select('in', matriarch_servers) | list
      + (ansible_play_hosts | select('in', matriarch_coordinators) | list) + ['']) | first }}"
  vars:
    matriarch_existing_members: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_member')
      | map(attribute='inventory_hostname') | list }}"
    # An arbiter may not create a join token.
    matriarch_servers: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
      | map(attribute='inventory_hostname') | list }}"
    matriarch_coordinators: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
      | selectattr('matriarch_group', 'defined')
      | rejectattr('matriarch_group') | map(attribute='inventory_hostname') | list }}"

- name: Check that the members belong to one cluster
  ansible.builtin.assert:
    that: (matriarch_members | map('extract', hostvars, 'matriarch_cluster') | unique | length) <= 1
    fail_msg: "The members belong to different clusters:
      {{ matriarch_members | map('extract', hostvars, 'matriarch_cluster') | list }}"
    quiet: true

- name: Check that all hosts were reached before creating a cluster
  ansible.builtin.assert:
    that:
      - groups['matriarch'] | difference(ansible_play_hosts) | length == 0
      - matriarch_seed != ''
    fail_msg: "No reachable host is a member, and these hosts were not checked:
      {{ groups['matriarch'] | difference(ansible_play_hosts) }}.
      A new cluster is created only when all hosts are reached, without --limit, and one has matriarch_group 0."
    quiet: true
  when: matriarch_members | length == 0

- name: Create the cluster
  ansible.builtin.command:
    argv: "{{ ['matriarch', '--config', matriarch_config_file, '--output', 'json', 'bootstrap'] + matriarch_host_flags
      + ['--ttl', matriarch_ttl] + (['--database'] | product(matriarch_databases) | flatten)
      + ['--cluster-name=' ~ matriarch_cluster_name]
      + (['--initdb'] | product(matriarch_initdb.items() | map('join', '=')) | flatten)
      + (['--post-init', matriarch_post_init] if matriarch_post_init else [])
      + ['--token-ttl', '1m', '--token-uses', '1'] }}"
    creates: "{{ matriarch_state_dir }}/identity.json"
  register: matriarch_bootstrap
  failed_when: false # The output contains a token, so the next task reports the error.
  no_log: true
  when:
    - matriarch_members | length == 0
    - inventory_hostname == matriarch_seed

- name: Report why bootstrap failed
  ansible.builtin.assert:
    that: matriarch_bootstrap.rc | default(0) == 0
    fail_msg: "{{ matriarch_bootstrap.stderr | default('') }}"
    quiet: true

- name: Start the seed node, through which the other hosts join
  ansible.builtin.systemd:
    name: matriarch.service
    state: started
  when:
    - inventory_hostname == matriarch_seed
    - not ansible_check_mode

- name: Create a join token
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, token, create, --ttl, 15m,
           --uses, "{{ matriarch_joining_hosts | length }}"]
  register: matriarch_token
  until: matriarch_token.rc == 0
  retries: 20
  delay: 2
  changed_when: true
  no_log: true
  when:
    - inventory_hostname == matriarch_seed
    - matriarch_joining_hosts | length > 0
  vars:
    matriarch_joining_hosts: "{{ ansible_play_hosts | map('extract', hostvars) | rejectattr('matriarch_member')
      | map(attribute='inventory_hostname') | reject('eq', matriarch_seed) | list }}"

# The token is passed on standard input, because every user of the host can read command lines.
- name: Join the cluster
  ansible.builtin.command:
    argv: "{{ ['matriarch', '--config', matriarch_config_file, 'join', '--token-file', '-'] + matriarch_host_flags }}"
    stdin: "{{ (hostvars[matriarch_seed].matriarch_token.stdout | from_json).token }}"
    creates: "{{ matriarch_state_dir }}/identity.json"
  register: matriarch_join
  failed_when: false # The next task reports the error without the token.
  no_log: true
  when:
    - not matriarch_member
    - inventory_hostname != matriarch_seed
    - not ansible_check_mode

- name: Report why the join failed
  ansible.builtin.assert:
    that: matriarch_join.rc | default(0) == 0
    fail_msg: "{{ matriarch_join.stderr | default('') }}"
    quiet: true

- name: Revoke the join token
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", token, revoke,
           "{{ (matriarch_token.stdout | from_json).id }}"]
  register: matriarch_revoked
  changed_when: matriarch_revoked.rc == 0
  failed_when: false
  when:
    - matriarch_token.stdout is defined
    - not ansible_check_mode
