// Package lvm has a guest run from volumes of LVM, in a virtual machine whose kernel has device-mapper: few kernels of build machines have it.
//
// It has no code but tests, under the build tag vm; test/vm builds and boots them. The driver's own tests are in storage/lvm. Start reading with guest_test.go.
package lvm
