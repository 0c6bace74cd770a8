// Package nodestatus publishes what the HA manager needs to know about this node: failed storages and networks, load,
// bridges and guests that are not running. It also watches each virtual machine for panics and I/O errors.
package nodestatus
