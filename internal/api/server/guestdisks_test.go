package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
)

func TestDisksAndSnapshotsOnTheWire(t *testing.T) {
	transcript(t, "guestdisks", apitest.New(), `
		GET /nodes/n1/qemu/100/snapshot
		GET /nodes/n1/qemu/101/snapshot
		POST /nodes/n1/qemu/100/snapshot snapname=three&vmstate=1&description=so+it+is
		POST /nodes/n1/qemu/100/snapshot vmstate=1
		GET /nodes/n1/qemu/100/snapshot/one
		GET /nodes/n1/qemu/100/snapshot/one/config
		GET /nodes/n1/qemu/100/config?snapshot=one
		GET /nodes/n1/qemu/100/snapshot/none/config
		PUT /nodes/n1/qemu/100/snapshot/one/config description=other
		DELETE /nodes/n1/qemu/100/snapshot/one?force=1
		POST /nodes/n1/qemu/100/snapshot/one/rollback start=1
		POST /nodes/n1/qemu/100/clone newid=103&name=web-2&full=1&storage=nas&format=qcow2
		POST /nodes/n1/qemu/100/clone newid=103&pool=red
		POST /nodes/n1/qemu/100/clone name=web-2
		POST /nodes/n1/qemu/100/template
		PUT /nodes/n1/qemu/100/resize disk=virtio0&size=%2B4G
		POST /nodes/n1/qemu/100/move_disk disk=virtio0&storage=fast&delete=1
		POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-vmid=101&target-disk=scsi3&target-digest=abc
		POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-vmid=101&storage=fast
		POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-disk=scsi3
		POST /sauh/nodes/n1/qemu/100/unlock
		POST /sauh/nodes/n1/qemu/100/rescan
		POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=/root/web.raw
		POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=/root/web.qcow2
		POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=/root/web.IMG&format=raw
		POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=/root/web.disk&format=vmdk
		POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=/root/web.disk
		POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=/root/web.qcow2&format=raw
		GET /nodes/n1/qemu/999/snapshot
	`)
}
