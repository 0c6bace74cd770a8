package task

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
)

// linesFile returns the path of a running task's log, given the path of its record.
func linesFile(file string) string { return strings.TrimSuffix(file, ".json") + ".log" }

// persistLines appends a task's log to its file in the background until stop is called, which waits for the writer. The
// task never waits for the disk. Nothing is synced, so the lines survive an agent crash but not a power loss.
func (ts *List) persistLines(t *Task) (stop func()) {
	file, end, ended := linesFile(ts.file(t.UPID())), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for written := 0; ; {
			select {
			case <-end:
				return
			case <-t.unsavedLines:
			}
			t.mu.Lock()
			fresh := t.lines[written:len(t.lines):len(t.lines)] // lines is append-only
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

// appendLines writes each entry as a JSON string, because it may contain newlines.
func appendLines(file string, lines []string) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // without a sync, Close reports nothing that the writes did not
	out := json.NewEncoder(f)
	for _, l := range lines {
		if err := out.Encode(l); err != nil {
			return fmt.Errorf("write %s: %w", file, err)
		}
	}
	return nil
}

// readLines returns the complete entries of a log file and its modification time in Unix seconds, or nil and 0 if there
// is no file.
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
