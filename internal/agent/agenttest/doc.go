// Package agenttest is the fixture for tests of the agent's components: a fully wired node with an in-memory store, a
// fake guard and fake QEMU processes. Nothing runs until a test starts it.
package agenttest
