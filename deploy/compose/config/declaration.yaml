# The running cluster follows this file. See docs/guide/containers.md.
settings: {} # such as {ttl: 30s}
parameters: {} # such as {work_mem: 16MB}
hba: []
databases: []
extensions: []
initSQL: ""
backup: {enabled: false, name: shop}
restore: {from: "", to: ""}
