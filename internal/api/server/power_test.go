package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestPowerEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.Boot(100)
	transcript(t, "power", n, `
GET /nodes/n1/qemu/100/status
POST /nodes/n1/qemu/100/status/reset skiplock=1
POST /nodes/n1/qemu/100/status/suspend
POST /nodes/n1/qemu/100/status/suspend statestorage=nas
POST /nodes/n1/qemu/100/status/resume
POST /nodes/n1/qemu/999/status/reset
PUT /nodes/n1/qemu/100/sendkey key=ctrl-alt-delete
PUT /nodes/n1/qemu/100/sendkey key=ctrl--
PUT /nodes/n1/qemu/100/sendkey
POST /nodes/n1/qemu/100/monitor command=info%20status
GET /sauh/nodes/n1/qemu/100/screenshot
POST /nodes/n1/qemu/100/status/reboot timeout=90
POST /nodes/n1/qemu/100/status/stop overrule-shutdown=1&timeout=30
`)
}
