---
# Upgrades Matriarch on one node at a time, the Raft leader last. PostgreSQL keeps running, with the same process and
# the same lease. The playbook stops at the first node that does not become healthy. Fix the problem and run it again:
# upgraded nodes are skipped.
- name: Find the Raft leader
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

    - name: Check the nodes' releases
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: protocol

    - name: Group the hosts into the Raft leader and its followers
      ansible.builtin.group_by:
        key: "matriarch_upgrade_{{ 'leader' if (matriarch_cluster_status.stdout
          | from_json).raft.leader == matriarch_name else 'follower' }}"
      changed_when: false

- name: Upgrade the Raft followers, one at a time
  hosts: matriarch_upgrade_follower
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: &upgrade
    - name: Upgrade the node
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: upgrade

- name: Upgrade the Raft leader
  hosts: matriarch_upgrade_leader
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: *upgrade

# A restart would end a gateway's sessions, so it runs the old version until the operator restarts it.
- name: Install the new version on the application hosts
  hosts: matriarch_gateways:!matriarch
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Install the new version
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: program
      vars:
        matriarch_replace: true
