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

- name: Write the gateway's arguments
  ansible.builtin.copy:
    content: |
      # Ansible writes this file. Change matriarch_gateway_nodes or matriarch_gateway_ports instead.
      GATEWAY_ARGS="--port {{ matriarch_gateway_ports | join(' --port ') }} {{ matriarch_gateway_nodes | join(' ') }}"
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
