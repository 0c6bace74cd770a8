package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestDiskAndSnapshotEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	transcript(t, "guestdisks", n, `
POST /nodes/n1/qemu/100/snapshot snapname=one&description=so+it+is
POST /nodes/n1/qemu/100/snapshot snapname=two&vmstate=1
POST /nodes/n1/qemu/100/snapshot vmstate=1
PUT /nodes/n1/qemu/100/snapshot/two/config description=other
GET /nodes/n1/qemu/100/snapshot
GET /nodes/n1/qemu/101/snapshot
GET /nodes/n1/qemu/100/snapshot/one
GET /nodes/n1/qemu/100/snapshot/one/config
GET /nodes/n1/qemu/100/config?snapshot=one
GET /nodes/n1/qemu/100/snapshot/none/config
DELETE /nodes/n1/qemu/100/snapshot/two?force=1
POST /nodes/n1/qemu/100/snapshot/one/rollback start=1
POST /nodes/n1/qemu/100/status/stop
DELETE /nodes/n1/qemu/100/snapshot/one
POST /nodes/n1/qemu/100/clone newid=103&name=web-2&full=1&storage=nas&format=qcow2
POST /nodes/n1/qemu/100/clone newid=104&pool=red
POST /nodes/n1/qemu/100/clone name=web-2
POST /nodes/n1/qemu/103/template
POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=$DIR/web.raw
POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=$DIR/web.qcow2
POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=$DIR/web.IMG&format=raw
POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=$DIR/web.disk
POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=$DIR/web.disk&format=vmdk
POST /sauh/nodes/n1/qemu/100/export disk=virtio0&file=$DIR/other.qcow2&format=raw
PUT /nodes/n1/qemu/100/resize disk=virtio0&size=%2B4G
POST /nodes/n1/qemu/100/move_disk disk=virtio0&storage=ssd&delete=1
POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-vmid=101&target-disk=scsi3&target-digest=abc
POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-vmid=101&storage=ssd
POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-disk=scsi3
POST /nodes/n1/qemu/100/move_disk disk=virtio0&target-vmid=101&target-disk=scsi3
GET /nodes/n1/qemu/101/config
POST /sauh/nodes/n1/qemu/100/unlock
POST /nodes/n1/storage/nas/content vmid=100&size=1M
POST /sauh/nodes/n1/qemu/100/rescan
GET /nodes/n1/qemu/999/snapshot
`)
}
