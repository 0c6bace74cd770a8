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

// KSM is the sysfs directory of kernel samepage merging.
type KSM string

// DefaultKSM is the standard location.
const DefaultKSM KSM = "/sys/kernel/mm/ksm"

// Set makes the kernel scan the given number of pages per interval. 0 pages stops the scanning, and leaves merged pages
// merged.
func (k KSM) Set(pages int, interval time.Duration) error {
	if pages == 0 {
		return k.write("run", 0)
	}
	if err := k.write("pages_to_scan", int64(pages)); err != nil {
		return err
	}
	if err := k.write("sleep_millisecs", interval.Milliseconds()); err != nil {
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

// KSMCounters holds the kernel's KSM statistics.
type KSMCounters struct {
	Active bool
	// Saved is the memory that merging saves, and Kept the size of the shared pages, both in bytes.
	Saved, Kept int64
	Passes      int64 // full scans of all mergeable memory
}

// Read reads the counters. It returns fs.ErrNotExist on a kernel without KSM.
func (k KSM) Read() (KSMCounters, error) {
	var c KSMCounters
	var run int64
	for name, to := range map[string]*int64{
		"run": &run, "pages_sharing": &c.Saved, "pages_shared": &c.Kept, "full_scans": &c.Passes,
	} {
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
