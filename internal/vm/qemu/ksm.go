package qemu

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/vm/qmp"
)

// unmergeTimeout allows the kernel to copy every merged page of a large guest.
const unmergeTimeout = 5 * time.Minute

// KSMMergedBytes returns how much of the process's memory KSM has merged. It is 0 on a kernel without KSM.
func (p *Process) KSMMergedBytes() int64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/ksm_merging_pages", p.PID()))
	pages, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	return pages * int64(os.Getpagesize())
}

// DisableKSM has the effect of [NoMemoryMerging] on a running process. The kernel gives the guest its own copy of each
// merged page, and QEMU serves no device meanwhile. It is idempotent.
func (p *Process) DisableKSM(ctx context.Context) error {
	ctx = qmp.WithCommandTimeout(ctx, unmergeTimeout)
	turnOff := func(path, property string) error {
		return p.Execute(ctx, "qom-set", map[string]any{"path": path, "property": property, "value": false}, nil)
	}
	if err := turnOff("/machine", "mem-merge"); err != nil { // for memory that is added later
		return err
	}
	var objects []struct {
		Name string `json:"name"`
		Type string `json:"type"`
	}
	err := p.Execute(ctx, "qom-list", map[string]string{"path": "/objects"}, &objects)
	for _, o := range objects {
		if err == nil && strings.HasPrefix(o.Type, "child<memory-backend-") {
			err = turnOff("/objects/"+o.Name, "merge")
		}
	}
	return err
}
