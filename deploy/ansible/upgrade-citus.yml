---
# Upgrades Citus to matriarch_citus_version. 'matriarch upgrade citus' takes the steps, and names the hosts that need
# the package next: the standbys, then primaries without a standby, and then the former primaries. The playbook also
# continues an interrupted upgrade, so it does not require a healthy cluster at the start.
- name: Upgrade Citus
  hosts: matriarch
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Install the packages and take the steps
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: citus
