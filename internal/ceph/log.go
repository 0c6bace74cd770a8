package ceph

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

// LogFile is where each monitor writes the cluster log.
const LogFile = "/var/log/ceph/ceph.log"

// LogLevels returns the severities of log entries, lowest first.
func LogLevels() []string { return []string{"debug", "info", "warn", "error"} }

// LogQuery selects lines of the cluster log.
type LogQuery struct {
	Level string // the lowest of [LogLevels] to include; "" includes everything
	Start int    // lines to skip; ignored with Tail
	Limit int    // the most lines to return; 0 is no limit
	Tail  bool   // return the last lines instead of the first
}

// LogPage is a part of the cluster log.
type LogPage struct {
	Lines []string
	First int // the number of the first line among those of the requested levels, counted from 1
	Total int // how many lines have the requested levels
}

// severity finds the first severity tag of a line.
var severity = regexp.MustCompile(`\[(DBG|INF|WRN|ERR|SEC)\]`)

// maxLogLine is far more than a monitor writes in one line.
const maxLogLine = 1 << 20

// ReadLog returns the lines of a cluster log that q selects.
func ReadLog(r io.Reader, q LogQuery) (LogPage, error) {
	excluded := []string{"[DBG]", "[INF]", "[WRN]"}[:max(0, slices.Index(LogLevels(), q.Level))]
	page := LogPage{First: q.Start + 1}
	scanner := bufio.NewScanner(r)
	scanner.Buffer(nil, maxLogLine)
	for scanner.Scan() {
		line := scanner.Text()
		if len(excluded) > 0 && slices.Contains(excluded, severity.FindString(line)) {
			continue
		}
		page.Total++
		full := q.Limit > 0 && len(page.Lines) == q.Limit
		switch {
		case q.Tail && full:
			page.Lines = append(page.Lines[1:], line)
		case q.Tail, !full && page.Total > q.Start:
			page.Lines = append(page.Lines, line)
		}
	}
	if q.Tail {
		page.First = page.Total - len(page.Lines) + 1
	}
	if err := scanner.Err(); err != nil {
		return LogPage{}, fmt.Errorf("read the Ceph log: %w", err)
	}
	return page, nil
}

// FormatLog converts the output of `ceph log last --format json` to the format of [LogFile].
func FormatLog(output []byte) (string, error) {
	var entries []struct {
		Name, Rank, Stamp, Channel, Priority, Message string
		Seq                                           int64
	}
	if err := json.Unmarshal(output, &entries); err != nil {
		return "", fmt.Errorf("parse the Ceph log: %w", err)
	}
	var b strings.Builder
	for _, e := range entries {
		fmt.Fprintf(&b, "%s %s (%s) %d : %s %s %s\n", e.Stamp, e.Name, e.Rank, e.Seq, e.Channel, e.Priority, e.Message)
	}
	return b.String(), nil
}
