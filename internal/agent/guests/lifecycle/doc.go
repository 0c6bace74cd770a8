// Package lifecycle starts and stops guests. [Starter.Start] is the only path that boots a guest: it verifies
// ownership, registers an HA-managed guest with the guard (the node's self-fencing daemon), which refuses if the node
// was fenced in the meantime, and only then calls the runtime. [Power] offers the operations that users request. The
// package imports no hypervisor package.
package lifecycle
