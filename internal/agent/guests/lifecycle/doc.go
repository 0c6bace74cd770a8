// Package lifecycle starts and stops guests. [Starter.Start] is the only path that boots a guest: it verifies
// ownership, has the guard protect an HA-managed guest under the current epoch, and only then calls the runtime.
// [Power] offers the operations that users request. The package imports no hypervisor package.
package lifecycle
