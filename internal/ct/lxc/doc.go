// Package lxc runs containers with LXC, and mounts their volumes.
//
// A volume is a disk image with an ext4 file system, or a ZFS subvolume. The kernel accesses a direct volume itself: a
// block device, an image file through a loop device, or a subvolume; see [Mount.Direct]. It never opens any other
// image: qemu-storage-daemon ("the daemon") does, and a loop device on a FUSE file carries the file system. For a
// running container, package volumeserver provides that file; otherwise the daemon does. Nothing reaches such an image
// while the daemon is frozen or after it has died. QEMU's image lock keeps a second user out of every image. All mounts
// are detached or in private mount namespaces, and loop devices detach themselves, so they disappear with the processes
// that use them. "The monitor" is LXC's monitor process, the parent of the container's init.
//
// The package knows nothing about configuration files, ownership or bridges. Start reading with [Spec] and [Start], or
// with [WithVolume] for a stopped container.
package lxc
