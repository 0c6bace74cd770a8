// Package vmtest tests what the lab (the test cluster in namespaces) cannot, in a virtual machine with its own kernel:
// real watchdog drivers, cgroup controllers, the kernel's NFS client and server, device-mapper, OpenZFS, and systemd.
//
// The tests have the build tag lab. They boot QEMU with Debian's standard kernel and no network. Invariant: every QEMU
// that a test starts exits with the test. Start reading with watchdog_test.go; the code that runs inside the machine is
// in the subdirectories.
package vmtest
