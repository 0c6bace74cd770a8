package nodesystem

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Journal implements api.NodeSystem.
func (s *System) Journal(ctx context.Context, q api.JournalQuery) ([]api.JournalEntry, error) {
	if !regexp.MustCompile(`^(\w[\w@.:-]*)?$`).MatchString(q.Service) {
		return nil, model.Invalidf("service", "invalid service name %q; use a name such as sauh-agent", q.Service)
	}
	if s.hasSystemd() {
		return s.journald(ctx, q)
	}
	return s.logFiles(q)
}

func (s *System) entryText(at time.Time, program, message string) string {
	return fmt.Sprintf("%s %s %s: %s", at.Format("Jan 02 15:04:05"), s.Node, program, message)
}

// journalField is a field in journalctl's JSON, which has an array of bytes for text that is not printable.
type journalField string

func (f *journalField) UnmarshalJSON(data []byte) error {
	var text string
	var raw []byte
	if json.Unmarshal(data, &text) != nil && json.Unmarshal(data, &raw) == nil {
		text = strings.ToValidUTF8(string(raw), "?")
	}
	*f = journalField(text)
	return nil
}

func (s *System) journald(ctx context.Context, q api.JournalQuery) ([]api.JournalEntry, error) {
	argv := []string{
		"journalctl", "--quiet", "--all", "--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER,_COMM,_PID",
		fmt.Sprint("--lines=", q.Limit),
	}
	if q.After == "" {
		argv = append(argv, "--reverse") // so that --lines counts from the newest entry in every systemd version
	}
	if cursor := cmp.Or(q.After, q.Before); cursor != "" {
		argv = append(argv, "--after-cursor="+cursor)
	}
	if !q.Since.IsZero() {
		argv = append(argv, fmt.Sprint("--since=@", q.Since.Unix()))
	}
	if !q.Until.IsZero() {
		argv = append(argv, fmt.Sprint("--until=@", q.Until.Unix()))
	}
	if q.Service != "" {
		argv = append(argv, "--unit="+unitOf(q.Service))
	}
	text, err := s.query(ctx, argv...)
	if err != nil {
		return nil, fmt.Errorf("read the journal: %w", err)
	}
	var out []api.JournalEntry
	zone := s.zone()
	for line := range strings.Lines(text) {
		var e struct {
			Cursor     string       `json:"__CURSOR"`
			Micros     int64        `json:"__REALTIME_TIMESTAMP,string"`
			Message    journalField `json:"MESSAGE"`
			Identifier journalField `json:"SYSLOG_IDENTIFIER"`
			Command    journalField `json:"_COMM"`
			PID        journalField `json:"_PID"`
		}
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			return nil, fmt.Errorf("read the journal: %w", err)
		}
		program := cmp.Or(e.Identifier, e.Command, "unknown")
		if e.PID != "" {
			program += "[" + e.PID + "]"
		}
		out = append(out, api.JournalEntry{
			Cursor: e.Cursor, Text: s.entryText(time.UnixMicro(e.Micros).In(zone), string(program), string(e.Message)),
		})
	}
	if q.After == "" {
		slices.Reverse(out)
	}
	return out, nil
}

// logTail is how much of each log file is read: about api.MaxJournalEntries lines.
const logTail = 2 << 20

// logFiles merges the logs of the agent and the guard (the node's self-fencing daemon). A cursor is time, service and
// offset, and sorts as text.
func (s *System) logFiles(q api.JournalQuery) ([]api.JournalEntry, error) {
	var out []api.JournalEntry
	zone := s.zone()
	for _, name := range []string{agentService, "sauh-guard"} {
		if q.Service != "" && strings.TrimSuffix(q.Service, ".service") != name {
			continue
		}
		text, offset, err := readTail(s.path("var/log/sauh/" + name + ".log"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("read the log of %s: %w", name, err)
		}
		at := time.Unix(0, 0) // a line without a time takes that of the line before it
		for line := range strings.Lines(text) {
			offset += int64(len(line))
			message, complete := strings.CutSuffix(line, "\n")
			first, rest, _ := strings.Cut(message, " ")
			if t, err := time.Parse("time="+time.RFC3339, first); err == nil {
				if message = rest; t.After(at) {
					at = t
				}
			}
			cursor := fmt.Sprintf("%015d-%s-%012d", at.UnixMilli(), name, offset)
			if complete && selects(q, cursor, at) {
				out = append(out, api.JournalEntry{Cursor: cursor, Text: s.entryText(at.In(zone), name, message)})
			}
		}
	}
	slices.SortFunc(out, func(a, b api.JournalEntry) int { return cmp.Compare(a.Cursor, b.Cursor) })
	if q.After != "" {
		return out[:min(q.Limit, len(out))], nil
	}
	return out[max(0, len(out)-q.Limit):], nil
}

func selects(q api.JournalQuery, cursor string, at time.Time) bool {
	return cursor > q.After && (q.Before == "" || cursor < q.Before) &&
		!at.Before(q.Since) && (q.Until.IsZero() || !at.After(q.Until))
}

// readTail returns the lines in the last logTail bytes of a file, and their offset.
func readTail(file string) (text string, offset int64, err error) {
	f, err := os.Open(file)
	if err != nil {
		return "", 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", 0, err
	}
	offset = max(0, info.Size()-logTail)
	data, err := io.ReadAll(io.NewSectionReader(f, offset, logTail))
	skip := 0
	if offset > 0 {
		skip = slices.Index(data, '\n') + 1
	}
	return string(data[skip:]), offset + int64(skip), err
}
