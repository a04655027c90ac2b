---
# Renews the certificates of all nodes. With -e matriarch_rotate_ca=true, it also replaces the CA that signs them.
# Nothing is restarted. The command runs on one node, which contacts the others. It fails if a node is unreachable, and
# can then be run again.
- name: Rotate the certificates
  hosts: matriarch
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Renew the certificates or replace the CA
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: rotate

# A running gateway follows the rotation by itself, but reads the file at its next start.
- name: Give the gateways the new CA
  hosts: matriarch_gateways
  become: true
  gather_facts: false
  tasks:
    - name: Update the file of the CAs
      when: matriarch_rotate_ca | default(false) | bool
      block:
        - name: Get the nodes' CAs
          ansible.builtin.include_role:
            name: matriarch
            tasks_from: gateway-ca
            public: true

        - name: Check that a node has answered
          ansible.builtin.assert:
            that: matriarch_gateway_ca_answers | length > 0 or not matriarch_gateway_wants_ca | bool
            fail_msg: "Could not read the new CA from a node. Run gateways.yml before this gateway's next start."
            quiet: true
