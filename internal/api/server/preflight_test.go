package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
)

func TestMigrationPreconditionEndpoints(t *testing.T) {
	transcript(t, "preflight", apitest.New(), `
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
