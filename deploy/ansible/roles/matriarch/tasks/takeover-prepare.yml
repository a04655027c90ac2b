---
- name: Look for the digest of an earlier run that only checked
  ansible.builtin.stat:
    path: "{{ matriarch_reviewed_digest_file }}"
  register: matriarch_reviewed_digest

# The play has any_errors_fatal, so no host is prepared if one host refuses.
- name: Check that the host can be taken over
  ansible.builtin.command:
    argv: "{{ ['matriarch', '--config', matriarch_config_file, 'takeover', 'check']
      + ['--expect-digest' if matriarch_reviewed_digest.stat.exists and not matriarch_takeover_check_only | bool
      else '--save-digest', matriarch_digest_file] + matriarch_takeover_args }}"
  register: matriarch_findings
  changed_when: false
  when: matriarch_server

- name: Show what the takeover keeps, changes and drops
  ansible.builtin.debug:
    msg: "{{ matriarch_findings.stdout_lines + matriarch_findings.stderr_lines }}"
  when: matriarch_server

- name: Stop if only the check was requested
  ansible.builtin.meta: end_play
  when: matriarch_takeover_check_only | bool

- name: Prepare all hosts
  any_errors_fatal: false # Otherwise the failure of one host could end the play before the tokens are revoked.
  block:
    # A member is prepared again, because an earlier run may have been interrupted, or Patroni's file may have changed.
    - name: Prepare the first host and the existing members
      when: matriarch_member or inventory_hostname == matriarch_seed
      block:
        - name: Prepare the host
          ansible.builtin.command:
            argv: "{{ matriarch_prepare_command }}"
          register: matriarch_prepared
          changed_when: true
          failed_when: false # The output contains a token, so the next task reports the error.
          no_log: true
          when: matriarch_server

        - name: Report why the host was not prepared
          ansible.builtin.assert:
            that: matriarch_prepared.rc | default(0) == 0
            fail_msg: "{{ matriarch_prepared.stderr | default('') }}"
            quiet: true

        - name: Start the node with its new configuration
          ansible.builtin.systemd:
            name: matriarch.service
            state: restarted

    - name: Create a join token
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, token, create, --ttl, 15m,
               --uses, "{{ ansible_play_hosts | length }}"]
      register: matriarch_token
      until: matriarch_token.rc == 0
      retries: 20
      delay: 2
      changed_when: true
      no_log: true
      when: inventory_hostname == matriarch_seed

    # The token is passed on standard input, because every user of the host can read command lines.
    - name: Prepare the other hosts, and join the arbiters
      ansible.builtin.command:
        argv: "{{ (matriarch_prepare_command if matriarch_server
          else ['matriarch', '--config', matriarch_config_file, 'join'] + matriarch_host_flags)
          + ['--token-file=-'] }}"
        stdin: "{{ (hostvars[matriarch_seed].matriarch_token.stdout | from_json).token }}"
      register: matriarch_join
      changed_when: true
      failed_when: false # The next task reports the error without the token.
      no_log: true
      when:
        - not matriarch_member and inventory_hostname != matriarch_seed
        - hostvars[matriarch_seed].matriarch_token.rc | default(1) == 0

    - name: Report why the join failed
      ansible.builtin.assert:
        that: matriarch_join.rc | default(0) == 0
        fail_msg: "{{ matriarch_join.stderr | default('') }}"
        quiet: true

  always:
    - name: List the join tokens, including those of the first host and of interrupted runs
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, token, list]
      register: matriarch_tokens
      changed_when: false
      when: inventory_hostname == matriarch_seed

    - name: Revoke the join tokens
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", token, revoke, "{{ item }}"]
      loop: "{{ matriarch_tokens.stdout | default('[]') | from_json | map(attribute='id') | list }}"
      changed_when: true

- name: Check that all hosts are prepared
  ansible.builtin.assert:
    that: groups['matriarch'] | difference(ansible_play_hosts) | length == 0
    fail_msg: Another host has failed. Remove the cause, and run the playbook again.
    quiet: true

- name: Record that this host is a member
  ansible.builtin.set_fact:
    matriarch_member: true

- name: Remove the digest, which the node has now recorded
  ansible.builtin.file:
    path: "{{ matriarch_digest_file }}"
    state: absent
