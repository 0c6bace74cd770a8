// Package zvol has a guest run from volumes of OpenZFS, in a virtual machine whose kernel has that.
//
// It has no code but tests, under the build tag vm; test/vm builds them, and the command openzfs beside this package runs them. The driver's own tests are in
// storage/zfs. Start reading with guest_test.go.
package zvol
