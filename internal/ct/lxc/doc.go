// Package lxc runs containers with LXC, and mounts their volumes.
//
// A volume is a disk image with an ext4 file system. The kernel accesses the image of a direct volume through a loop
// device; see [Mount.Direct]. It never opens any other image: qemu-storage-daemon ("the daemon") does, and a loop
// device on a FUSE file carries the file system. For a running container, package volumeserver provides that file;
// otherwise the daemon does. Nothing reaches the storage while the daemon is frozen or after it has died, and QEMU's
// image lock keeps a second user out. All mounts are detached or in private mount namespaces, and loop devices detach
// themselves, so they disappear with the processes that use them. "The monitor" is LXC's monitor process, the parent of
// the container's init.
//
// The package knows nothing about configuration files, ownership or bridges. Start reading with [Spec] and [Start], or
// with [WithVolume] for a stopped container.
package lxc
