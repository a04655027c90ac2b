---
galaxy_info:
  role_name: matriarch
  namespace: matriarch
  author: Matriarch
  description: Sets up a host as a node of a Matriarch cluster
  company: none
  license: see LICENSE
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [all]
    - name: Ubuntu
      versions: [all]
    - name: EL
      versions: [all]
dependencies: []
