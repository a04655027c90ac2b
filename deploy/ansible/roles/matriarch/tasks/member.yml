---
# One cluster: whoever is a member says which; without any, the first coordinator begins it, but only when every host of the inventory was
# looked at. Otherwise a host that is away for a moment could find a second cluster beside its own.
- name: Find which host is a member
  ansible.builtin.set_fact:
    matriarch_members: "{{ ansible_play_hosts | select('in', matriarch_known) | list }}"
    matriarch_first: "{{ (matriarch_known | select('in', matriarch_servers) | list
      + (ansible_play_hosts | select('in', matriarch_coordinators) | list) + ['']) | first }}"
  vars:
    matriarch_known: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_member') | map(attribute='inventory_hostname') | list }}"
    # An arbiter may not create a join token.
    matriarch_servers: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
      | map(attribute='inventory_hostname') | list }}"
    matriarch_coordinators: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server') | selectattr('matriarch_group', 'defined')
      | rejectattr('matriarch_group') | map(attribute='inventory_hostname') | list }}"

- name: Check that the members belong to one cluster
  ansible.builtin.assert:
    that: (matriarch_members | map('extract', hostvars, 'matriarch_cluster') | unique | length) <= 1
    fail_msg: "The members belong to different clusters: {{ matriarch_members | map('extract', hostvars, 'matriarch_cluster') | list }}"
    quiet: true

- name: Check that no host is overlooked before a cluster begins
  ansible.builtin.assert:
    that:
      - groups['matriarch'] | difference(ansible_play_hosts) | length == 0
      - matriarch_first != ''
    fail_msg: "No host here is a member, and these were not checked: {{ groups['matriarch'] | difference(ansible_play_hosts) }}.
      A new cluster is created only when all hosts are reached, without --limit, and one has matriarch_group 0."
    quiet: true
  when: matriarch_members | length == 0

- name: Create the cluster
  ansible.builtin.command:
    argv: "{{ ['matriarch', '--config', matriarch_config_file, '--output', 'json', 'bootstrap'] + matriarch_host_flags
      + ['--ttl', matriarch_ttl] + (['--database'] | product(matriarch_databases) | flatten) + ['--token-ttl', '1m', '--token-uses', '1'] }}"
    creates: "{{ matriarch_state_dir }}/identity.json"
  register: matriarch_begun
  failed_when: false # said below, as its output holds a token
  no_log: true
  when:
    - matriarch_members | length == 0
    - inventory_hostname == matriarch_first

- name: Report why bootstrap failed
  ansible.builtin.assert:
    that: matriarch_begun.rc | default(0) == 0
    fail_msg: "{{ matriarch_begun.stderr | default('') }}"
    quiet: true

- name: Start the member that lets others in
  ansible.builtin.systemd:
    name: matriarch.service
    state: started
  when:
    - inventory_hostname == matriarch_first
    - not ansible_check_mode

- name: Make a join token
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, token, create, --ttl, 15m, --uses, "{{ matriarch_joiners | length }}"]
  register: matriarch_token
  until: matriarch_token.rc == 0
  retries: 20
  delay: 2
  changed_when: true
  no_log: true
  when:
    - inventory_hostname == matriarch_first
    - matriarch_joiners | length > 0
  vars:
    matriarch_joiners: "{{ ansible_play_hosts | map('extract', hostvars) | rejectattr('matriarch_member') | map(attribute='inventory_hostname')
      | reject('eq', matriarch_first) | list }}"

# By standard input: a command line can be read by everybody on the host.
- name: Join
  ansible.builtin.command:
    argv: "{{ ['matriarch', '--config', matriarch_config_file, 'join', '--token-file', '-'] + matriarch_host_flags }}"
    stdin: "{{ (hostvars[matriarch_first].matriarch_token.stdout | from_json).token }}"
    creates: "{{ matriarch_state_dir }}/identity.json"
  register: matriarch_join
  failed_when: false # said below, without the token
  no_log: true
  when:
    - not matriarch_member
    - inventory_hostname != matriarch_first
    - not ansible_check_mode

- name: Say why it could not join
  ansible.builtin.assert:
    that: matriarch_join.rc | default(0) == 0
    fail_msg: "{{ matriarch_join.stderr | default('') }}"
    quiet: true

- name: Revoke the join token
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", token, revoke, "{{ (matriarch_token.stdout | from_json).id }}"]
  register: matriarch_revoked
  changed_when: matriarch_revoked.rc == 0
  failed_when: false
  when:
    - matriarch_token.stdout is defined
    - not ansible_check_mode
