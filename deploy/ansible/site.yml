---
# Makes every host of the inventory a node. It may be repeated: what is done stays as it is.
- name: Make the hosts nodes of one cluster
  hosts: matriarch
  become: true
  roles:
    - role: matriarch

- name: Restart agents whose configuration changed, one after the other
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
      when: matriarch_stale | default(false)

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
