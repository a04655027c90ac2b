---
- name: Check the gateway's nodes and ports
  ansible.builtin.assert:
    that:
      - matriarch_gateway_nodes | length > 0
      - matriarch_gateway_nodes | reject('match', '[\\w.:-]+$') | list | length == 0
      - matriarch_gateway_ports | length > 0
      - matriarch_gateway_ports | map('string') | reject('match', '([0-9]+:)?[0-9]+$') | list | length == 0
    fail_msg: "Cannot run a gateway to the nodes {{ matriarch_gateway_nodes }} with the ports
      {{ matriarch_gateway_ports }}. Give the nodes of site {{ matriarch_gateway_site }} a proxy, or set
      matriarch_gateway_nodes and matriarch_gateway_ports."
    quiet: true

- name: Check the value of matriarch_gateway_verifies
  ansible.builtin.assert:
    that: matriarch_gateway_verifies == 'auto' or matriarch_gateway_verifies | string | lower in ['true', 'false']
    fail_msg: "matriarch_gateway_verifies is {{ matriarch_gateway_verifies }}, but must be true, false or auto."
    quiet: true

# The gateway would otherwise take the proxy's port whenever the node is stopped.
- name: Check that the gateway leaves the proxy's ports to a node on this host
  ansible.builtin.assert:
    that: matriarch_gateway_ports | map('regex_replace', ':.*', '')
      | intersect(matriarch_proxies | map(attribute='ports') | flatten) | length == 0
    fail_msg: "This host is also a node. Set other local ports, as in matriarch_gateway_ports: ['7433:6433']."
    quiet: true
  when: "'matriarch' in group_names and matriarch_server"

- name: Install Matriarch
  ansible.builtin.include_tasks: program.yml

- name: Get the nodes' CAs
  ansible.builtin.include_tasks: gateway-ca.yml

- name: Look for the file of the CAs
  ansible.builtin.stat:
    path: "{{ matriarch_gateway_ca_file }}"
    get_checksum: false
  register: matriarch_gateway_ca_copy

- name: Check that the gateway can verify the nodes
  ansible.builtin.assert:
    that: matriarch_gateway_ca_copy.stat.exists and not matriarch_gateway_is_refused | bool
    fail_msg: "The gateway cannot verify the nodes, because none of them answers, or because 'matriarch dsn --gateway'
      does not suggest --ca there. Start or upgrade the nodes, or set matriarch_gateway_verifies to false."
    quiet: true
  when: matriarch_gateway_has_ca | bool and not ansible_check_mode

- name: Write the gateway's arguments
  ansible.builtin.copy:
    content: |
      # Ansible writes this file. Change matriarch_gateway_nodes or matriarch_gateway_ports instead.
      GATEWAY_ARGS="{{ matriarch_gateway_args | join(' ') }}"
    dest: /etc/default/matriarch-gateway
    owner: root
    group: root
    mode: "0644"
  register: matriarch_gateway_file

# In check mode, the unit of a new gateway has not been installed.
- name: Enable and start the gateway
  ansible.builtin.systemd:
    name: matriarch-gateway.service
    enabled: true
    state: "{{ 'restarted' if matriarch_gateway_file.changed else 'started' }}"
  when: not ansible_check_mode or (matriarch_program.stat.exists and matriarch_gateway_file is not changed)

# A connection would not prove this, because another program may hold the port.
- name: Wait until the gateway listens
  ansible.builtin.shell: |
    pid=$(systemctl show -p MainPID --value matriarch-gateway.service)
    case $(ss -Hltnp 'sport = :{{ (item | string).split(':') | first }}') in
      *"pid=$pid,"*) ;;
      *) journalctl -u matriarch-gateway.service -n 10 -o cat >&2; exit 1 ;;
    esac
  loop: "{{ matriarch_gateway_ports }}"
  register: matriarch_gateway_listener
  until: matriarch_gateway_listener.rc == 0
  retries: 10
  delay: 1
  changed_when: false
  when: not ansible_check_mode
