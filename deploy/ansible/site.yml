---
# Sets up the hosts of the group matriarch as nodes of one cluster, and then the gateways. The playbook is idempotent.
- name: Set up the hosts as nodes of one cluster
  hosts: matriarch
  become: true
  roles:
    - role: matriarch

- name: Restart the agents whose configuration changed, one at a time
  hosts: matriarch
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart the agent
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: restart
      when: matriarch_needs_restart | default(false)

- name: Apply the cluster's settings
  hosts: matriarch
  become: true
  gather_facts: false
  tasks:
    - name: Apply the settings
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: settings
      when:
        - inventory_hostname == (ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
          | map(attribute='inventory_hostname') | first | default(''))
        - matriarch_member or not ansible_check_mode

- name: Set up the application hosts
  ansible.builtin.import_playbook: gateways.yml
