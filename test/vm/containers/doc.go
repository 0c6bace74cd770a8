// Package containers runs containers on zvols, ZFS subvolumes and thin LVM volumes, which the lab's kernel may lack.
// Its tests have the build tag vm, and run in a virtual machine that test/vm boots.
package containers
