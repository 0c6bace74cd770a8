// Package qemuvm implements the guest runtime with QEMU, and the features that only virtual machines have: hotplug,
// ballooning, cloud-init, the guest agent and the monitor. It does not decide whether a guest may run; package
// lifecycle does. Start reading at runtime.go.
package qemuvm
