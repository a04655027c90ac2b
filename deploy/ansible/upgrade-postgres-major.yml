---
# Upgrades PostgreSQL to the major version in matriarch_postgresql_version, which pauses clients. The old packages stay
# installed. The playbook also watches an upgrade that has begun, so it does not require a healthy cluster at the start.
- name: Upgrade PostgreSQL to a new major version
  hosts: matriarch
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Install the packages and upgrade
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: major
