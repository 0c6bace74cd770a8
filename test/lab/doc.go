// Package labtest tests Sauh end to end in a lab, a cluster of three nodes in namespaces on this machine. The tests use
// real QEMU, the probe guest (a small Linux guest built for tests) and injected faults. They need root and take
// minutes, so they have the build tag "lab". `make test-full` runs them.
//
// Each test checks one statement of the manual, in its own lab. Exhaustive cases belong in the unit tests of the
// package that implements the rule.
//
// Invariant: no two QEMU processes of one guest ever run at the same time. A sampler checks this in the guests' cgroups
// on every node throughout each test (sampler_test.go). DESIGN.md has the rules for writing a test. Start reading with
// lab_test.go.
package labtest
