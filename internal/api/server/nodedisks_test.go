package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestNodeDiskEndpoints(t *testing.T) {
	transcript(t, "nodedisks", demotest.New(t), `
GET /nodes/n1/disks
GET /nodes/n1/disks/smart?disk=/dev/sda
GET /nodes/n1/disks/smart?disk=/dev/sda&healthonly=1
GET /nodes/n1/disks/smart?disk=sda
PUT /nodes/n1/disks/wipedisk disk=/dev/sda
POST /nodes/n1/disks/initgpt disk=/dev/sda
GET /nodes/n1/disks/zfs
GET /nodes/n1/disks/zfs/tank
GET /nodes/n1/disks/zfs/other
POST /nodes/n1/disks/zfs name=fast&raidlevel=mirror&devices=/dev/sda,/dev/sdb&ashift=13&compression=lz4&add_storage=1
POST /nodes/n1/disks/zfs name=fast&raidlevel=draid&devices=/dev/sda,/dev/sdb,/dev/sdc&draid-config=data=2,spares=0
POST /nodes/n1/disks/zfs name=fast&raidlevel=raid5&ashift=8
DELETE /nodes/n1/disks/zfs/tank?cleanup-config=1&cleanup-disks=1
GET /nodes/n1/disks/lvm
POST /nodes/n1/disks/lvm name=vms&device=/dev/sda
DELETE /nodes/n1/disks/lvm/vms
GET /nodes/n1/disks/lvmthin
POST /nodes/n1/disks/lvmthin name=thin&device=/dev/sda&add_storage=1
DELETE /nodes/n1/disks/lvmthin/data
DELETE /nodes/n1/disks/lvmthin/data?volume-group=pve
GET /nodes/n1/disks/directory
POST /nodes/n1/disks/directory name=files&device=/dev/sda&filesystem=xfs
DELETE /nodes/n1/disks/directory/files?cleanup-disks=1
GET /nodes/n1/scan
GET /nodes/n1/scan/zfs
GET /nodes/n1/scan/lvm
GET /nodes/n1/scan/lvmthin?vg=pve
GET /nodes/n1/scan/lvmthin?vg=other
GET /nodes/n1/scan/nfs?server=nas
GET /nodes/n1/scan/nfs
`)
}
