// Package nfs tests the NFS storage driver against the kernel's client and server in a VM. Few build machines have
// them.
//
// The tests have the build tag vm. Their binary is the VM's init and does nothing elsewhere; test/vm builds and boots
// it. Start reading with main_test.go.
package nfs
