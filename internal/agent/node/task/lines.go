package task

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
)

// linesFile is where the log of a task is kept while it runs; file is that of its record.
func linesFile(file string) string { return strings.TrimSuffix(file, ".json") + ".log" }

// keepLines writes a task's log to disk as it grows, until stop is called, which waits for it. The task itself never waits for the disk. Nothing is synced: the lines outlive the
// agent, not the loss of the machine's power.
func (ts *List) keepLines(t *Task) (stop func()) {
	file, end, ended := linesFile(ts.file(t.UPID())), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for written := 0; ; {
			select {
			case <-end:
				return
			case <-t.more:
			}
			t.mu.Lock()
			fresh := t.lines[written:len(t.lines):len(t.lines)] // lines are only added
			t.mu.Unlock()
			if err := appendLines(file, fresh); err != nil {
				ts.log.Warn("cannot save the log of a running task", "err", err)
				return
			}
			written += len(fresh)
		}
	}()
	return func() { close(end); <-ended }
}

// appendLines writes each as a JSON string, since one may hold several lines of text.
func appendLines(file string, lines []string) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was synced: this has no error that a write has not
	out := json.NewEncoder(f)
	for _, l := range lines {
		if err := out.Encode(l); err != nil {
			return fmt.Errorf("write %s: %w", file, err)
		}
	}
	return nil
}

// readLines reads as much as is whole, and when the last line came, in seconds since 1970; nothing and 0 if there is no file.
func readLines(file string) (lines []string, last int64) {
	f, err := os.Open(file)
	if err != nil {
		return nil, 0
	}
	defer func() { _ = f.Close() }()
	if s, err := f.Stat(); err == nil {
		last = s.ModTime().Unix()
	}
	for in := json.NewDecoder(f); ; {
		var l string
		if in.Decode(&l) != nil {
			return lines, last
		}
		lines = append(lines, l)
	}
}
