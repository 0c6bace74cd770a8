//go:build linux

package sys

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// KSM is the directory in which the kernel tells and is told how it merges equal pages of processes that allow it.
type KSM string

// DefaultKSM is where Linux has it.
const DefaultKSM KSM = "/sys/kernel/mm/ksm"

// Set has the kernel look at pages, then rest, and so on; 0 pages end that and leave merged what is merged.
func (k KSM) Set(pages int, rest time.Duration) error {
	if pages == 0 {
		return k.write("run", 0)
	}
	if err := k.write("pages_to_scan", int64(pages)); err != nil {
		return err
	}
	if err := k.write("sleep_millisecs", rest.Milliseconds()); err != nil {
		return err
	}
	return k.write("run", 1)
}

func (k KSM) write(name string, value int64) error {
	if err := os.WriteFile(filepath.Join(string(k), name), []byte(strconv.FormatInt(value, 10)), 0); err != nil {
		return fmt.Errorf("configure KSM: %w", err)
	}
	return nil
}

// KSMCounters is what the kernel tells of its merging.
type KSMCounters struct {
	Active bool
	// Saved bytes would be needed more if nothing was merged; Kept bytes stand for them and themselves.
	Saved, Kept int64
	Passes      int64 // through all memory that may be merged
}

// Read reads the counters; fs.ErrNotExist on a kernel without KSM.
func (k KSM) Read() (KSMCounters, error) {
	var c KSMCounters
	var run int64
	for name, to := range map[string]*int64{"run": &run, "pages_sharing": &c.Saved, "pages_shared": &c.Kept, "full_scans": &c.Passes} {
		text, err := os.ReadFile(filepath.Join(string(k), name))
		if err == nil {
			*to, err = strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		}
		if err != nil {
			return KSMCounters{}, fmt.Errorf("read KSM counters: %w", err)
		}
	}
	page := int64(os.Getpagesize())
	c.Active, c.Saved, c.Kept = run == 1, c.Saved*page, c.Kept*page
	return c, nil
}
