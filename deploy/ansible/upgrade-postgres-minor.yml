---
# Installs PostgreSQL's (and Citus') newest minor version: the standbys one by one, then each primary after it has handed over. Nothing is
# restarted that runs the newest already.
- name: Find which host is primary
  hosts: matriarch
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Check the cluster
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: healthy

    - name: Sort primaries and standbys
      ansible.builtin.group_by:
        key: "matriarch_minor_{{ 'none' if not matriarch_server else 'primary' if inventory_hostname in
          ((matriarch_formation.stdout | from_json).groups | map(attribute='primary') | list) else 'standby' }}"
      changed_when: false

- name: Upgrade the standbys, one by one
  hosts: matriarch_minor_standby
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: &minor
    - name: Upgrade this host's PostgreSQL
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: minor

- name: Hand over, then upgrade the former primaries, one by one
  hosts: matriarch_minor_primary
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: *minor
