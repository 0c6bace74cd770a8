// Package agenttest is the fixture for tests of the agent's components: a fully wired node with an in-memory store in
// place of etcd, a fake guard (the node's self-fencing daemon) and fake QEMU processes. Nothing runs until a test
// starts it.
package agenttest
