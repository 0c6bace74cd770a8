package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
)

func TestMigrationPreconditionEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	n.Boot(100)
	n.AddFile("tank/template/iso/a.iso", 1<<20)
	n.Put(model.GuestConfigKey("n1", 101), "ide2: tank:iso/a.iso,media=cdrom\n")
	n.StartMember("n2", server.Options{})
	transcript(t, "preflight", n, `
GET /nodes/n1/qemu/100/migrate
GET /nodes/n1/qemu/100/migrate?target=n2&targetstorage=tank
GET /nodes/n1/qemu/101/migrate
GET /nodes/n1/qemu/100/migrate?target=n1
GET /nodes/n1/qemu/100/migrate?target=n9
GET /nodes/n1/qemu/100/migrate?targetstorage=a:b
GET /nodes/n1/qemu/100/migrate?target=n2&targetstorage=local:tank,tank:local
GET /nodes/n1/qemu/999/migrate
GET /nodes/n1/capabilities/qemu/migration
`)
}
