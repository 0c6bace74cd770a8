package qmptest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qmp"
)

// I/O ports of the ACPI hotplug controllers of the machine type "pc".
const (
	portDown   = 0xae04 // PCI slots with a pending unplug request
	portEject  = 0xae08
	portSelect = 0xae10 // selects the bus for the other ports
	// For vCPUs and DIMMs, the first port selects a device and the second holds its status and control bits.
	portCPU, portCPUState   = 0xaf00, 0xaf04
	portDIMM, portDIMMState = 0x0a00, 0x0a14
	// Status and control bits.
	statusEnabled, statusRemove, doEject = 1, 4, 8
	// polledDevices is the number of vCPUs and DIMMs that are polled.
	polledDevices = 8
)

// Eject acts as the ACPI driver of a VM without an OS: until the test ends, it releases each PCI device, vCPU and DIMM
// that has an unplug request. socket must be an otherwise unused monitor.
func Eject(t testing.TB, socket string) {
	t.Helper()
	conn, err := qmp.Dial(t.Context(), socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ports{ctx, conn}.monitor("o /w 0x%x 0", portCPU) // an OS does this first; until then the board cannot unplug vCPUs
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil && conn.Err() == nil {
			for bus := range 4 {
				ejectRequested(ctx, conn, bus)
			}
			for n := range polledDevices {
				ejectCPUOrDIMM(ctx, conn, portCPU, portCPUState, n)
				ejectCPUOrDIMM(ctx, conn, portDIMM, portDIMMState, n)
			}
			wait.Sleep(ctx, 10*time.Millisecond)
		}
	}()
	t.Cleanup(func() { cancel(); <-done; _ = conn.Close() })
}

// ports accesses the VM's I/O ports through its monitor. A failed read returns 0.
type ports struct {
	ctx  context.Context //nolint:containedctx // short-lived helper
	conn *qmp.Conn
}

func (p ports) monitor(format string, args ...any) (output string) {
	_ = p.conn.Execute(p.ctx, "human-monitor-command", map[string]string{"command-line": fmt.Sprintf(format, args...)},
		&output)
	return output
}

// read reads a port; size is "b" or "w".
func (p ports) read(size string, port int) (value uint32) {
	_, text, _ := strings.Cut(p.monitor("i /%s 0x%x", size, port), "= ")
	_, _ = fmt.Sscanf(text, "0x%x", &value)
	return value
}

func ejectRequested(ctx context.Context, conn *qmp.Conn, bus int) {
	p := ports{ctx, conn}
	p.monitor("o /w 0x%x %d", portSelect, bus)
	slots := p.read("w", portDown)
	for slot := range 32 {
		if slots&(1<<slot) != 0 {
			p.monitor("o /w 0x%x 0x%x", portEject, uint32(1)<<slot)
		}
	}
}

// ejectCPUOrDIMM releases vCPU or DIMM n if it has an unplug request.
func ejectCPUOrDIMM(ctx context.Context, conn *qmp.Conn, choose, state, n int) {
	p := ports{ctx, conn}
	p.monitor("o /w 0x%x %d", choose, n)
	// an absent port reads as all ones
	if is := p.read("b", state); is&statusEnabled != 0 && is&statusRemove != 0 && is != 0xff {
		p.monitor("o /b 0x%x %d", state, doEject)
	}
}
