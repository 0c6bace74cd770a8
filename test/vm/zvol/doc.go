// Package zvol runs a guest from OpenZFS volumes, in a VM whose kernel has OpenZFS.
//
// The tests have the build tag vm; test/vm builds them, and the command openzfs runs them. The driver's own tests are
// in storage/zfs. Start reading with guest_test.go.
package zvol
