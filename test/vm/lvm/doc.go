// Package lvm runs a guest from LVM volumes, in a VM whose kernel has device-mapper. Few build machines have it.
//
// The tests have the build tag vm; test/vm builds and boots them. The driver's own tests are in storage/lvm. Start
// reading with guest_test.go.
package lvm
