// Package nfs tries the storage driver of that name with the kernel's own client and server, in a virtual machine: few kernels of build machines have them.
//
// It has no code but tests, under the build tag vm. They are compiled to one program, which is the init of that machine and does nothing elsewhere;
// test/vm builds and boots it. Start reading with main_test.go.
package nfs
