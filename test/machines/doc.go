// Package machines tests the Debian package in whole virtual machines: Debian's standard kernel, systemd, a watchdog
// device, and guests under nested KVM. The machines themselves are emulated, so the host needs no KVM.
//
// Tests reach a machine only through its guest agent and its monitor, so they keep control while its networks are down.
// Run them with `make test-full AREA=machines`; docs/development/testing.md lists the scenarios. Start reading with
// main_test.go.
package machines
