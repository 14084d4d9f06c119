"""What the tests with real nodes and the benchmarks share. It needs only Python's standard library.

| to | import from |
|---|---|
| start, kill and ask nodes | `cluster`; `journals` for a cluster with journals; `mixed` for one with a released node |
| start a real Redis | `real_redis` |
| make tokens and certificates | `credentials` |
| speak RESP or HTTP | `resp`, `http_client`; `client` tells a failover's refusals from errors |
| delay or reset connections | `links` |
| drop packets | `network` |
| limit a node's memory | `cgroups` |
| remember what was acknowledged, and find what is missing | `ledgers` |
| check, and wait with a deadline | `checks`, `waiting` |
| run other programs | `processes` |
| take options, and print results | `command_line`, `table` |
"""
