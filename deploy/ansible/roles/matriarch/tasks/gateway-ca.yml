---
# Decides whether this host's gateway verifies the nodes, and gives it their CAs. It never restarts the gateway.
- name: Check whether the gateway already has a CA
  ansible.builtin.command:
    argv: [grep, -q, "^GATEWAY_ARGS=.*--ca[ =]", /etc/default/matriarch-gateway]
  register: matriarch_gateway_ca_search # The exit code is 1 without --ca, and 2 without the file.
  changed_when: false
  failed_when: false
  check_mode: false

# The output is empty if the nodes would refuse a gateway with --ca. Nothing but certificates leaves a node.
- name: Read the CAs from the nodes
  ansible.builtin.shell: |
    hint=$(matriarch --config {{ config_file | quote }} dsn --gateway 2>&1 >/dev/null) || exit
    case $hint in
      *' --ca '*) sed -n '/^-----BEGIN CERTIFICATE-/,/^-----END CERTIFICATE-/p' {{ state_dir | quote }}/pg/tls/ca.crt ;;
    esac
  vars:
    config_file: "{{ hostvars[item].matriarch_config_file | default(matriarch_config_file) }}"
    state_dir: "{{ hostvars[item].matriarch_state_dir | default(matriarch_state_dir) }}"
  loop: "{{ matriarch_gateway_proxies | map(attribute='name') | list }}"
  delegate_to: "{{ item }}"
  ignore_unreachable: true
  any_errors_fatal: false # Ansible would end the play even for an ignored node.
  register: matriarch_gateway_ca_reads
  changed_when: false
  failed_when: false
  check_mode: false
  when: matriarch_gateway_wants_ca | bool

- name: Copy the CAs
  ansible.builtin.copy:
    content: "{{ matriarch_gateway_ca_answers | select | first }}\n"
    dest: "{{ matriarch_gateway_ca_file }}"
    owner: root
    group: root
    mode: "0644"
  when: matriarch_gateway_ca_answers | select | list | length > 0
