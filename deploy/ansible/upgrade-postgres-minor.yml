---
# Installs the latest minor versions of PostgreSQL and Citus: first on the standbys, one at a time, then on each
# primary, which is switched over before it restarts. A server that already runs the latest version is not restarted.
- name: Find the primaries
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

    - name: Group the hosts into primaries and standbys
      ansible.builtin.group_by:
        key: "matriarch_minor_{{ 'none' if not matriarch_server else 'primary' if matriarch_name in
          ((matriarch_cluster_status.stdout | from_json).groups | map(attribute='primary') | list) else 'standby' }}"
      changed_when: false

- name: Upgrade the standbys, one at a time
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

- name: Switch over and upgrade the primaries, one at a time
  hosts: matriarch_minor_primary
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: *minor
