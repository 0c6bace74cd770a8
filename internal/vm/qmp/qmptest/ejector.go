package qmptest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/vm/qmp"
)

// Ports of the hotplug controllers of QEMU's machine type "pc".
const (
	portDown   = 0xae04 // PCI slots that are asked to be released
	portEject  = 0xae08
	portSelect = 0xae10 // the bus that the others speak of
	// Processors and modules of memory: the first port selects one, and the other says what is to become of it.
	portCPU, portCPUState       = 0xaf00, 0xaf04
	portModule, portModuleState = 0x0a00, 0x0a14
	// Bits of the states.
	isThere, isAsked, doEject = 1, 4, 8
	// sizes is how many processors and modules are looked at.
	sizes = 8
)

// Eject has a machine that runs no system release each PCI device, processor and module of memory that it is asked to, as a system's ACPI
// driver does, until the test ends. socket is a monitor that nobody else uses.
func Eject(t testing.TB, socket string) {
	t.Helper()
	conn, err := qmp.Dial(t.Context(), socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ports{ctx, conn}.monitor("o /w 0x%x 0", portCPU) // as a system does before anything else: until then the board releases no processor
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil && conn.Err() == nil {
			for bus := range 4 {
				ejectAsked(ctx, conn, bus)
			}
			for n := range sizes {
				ejectSize(ctx, conn, portCPU, portCPUState, n)
				ejectSize(ctx, conn, portModule, portModuleState, n)
			}
			select {
			case <-ctx.Done():
			case <-time.After(10 * time.Millisecond):
			}
		}
	}()
	t.Cleanup(func() { cancel(); <-done; _ = conn.Close() })
}

// ports are the machine's, spoken to by its monitor. What fails reads as 0.
type ports struct {
	ctx  context.Context //nolint:containedctx // one look's
	conn *qmp.Conn
}

func (p ports) monitor(format string, args ...any) (said string) {
	_ = p.conn.Execute(p.ctx, "human-monitor-command", map[string]string{"command-line": fmt.Sprintf(format, args...)}, &said)
	return said
}

// read reads a port; size is "b" or "w".
func (p ports) read(size string, port int) (value uint32) {
	_, text, _ := strings.Cut(p.monitor("i /%s 0x%x", size, port), "= ")
	_, _ = fmt.Sscanf(text, "0x%x", &value)
	return value
}

func ejectAsked(ctx context.Context, conn *qmp.Conn, bus int) {
	p := ports{ctx, conn}
	p.monitor("o /w 0x%x %d", portSelect, bus)
	slots := p.read("w", portDown)
	for slot := range 32 {
		if slots&(1<<slot) != 0 {
			p.monitor("o /w 0x%x 0x%x", portEject, uint32(1)<<slot)
		}
	}
}

// ejectSize releases processor or module n if it is asked to.
func ejectSize(ctx context.Context, conn *qmp.Conn, choose, state, n int) {
	p := ports{ctx, conn}
	p.monitor("o /w 0x%x %d", choose, n)
	if is := p.read("b", state); is&isThere != 0 && is&isAsked != 0 && is != 0xff { // where nothing is all bits are set
		p.monitor("o /b 0x%x %d", state, doEject)
	}
}
