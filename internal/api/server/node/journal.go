package node

import (
	"cmp"
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// journal returns the cursor of the first entry, the entries, and the cursor of the last one; or an empty list.
func (h *System) journal(ctx context.Context, c *rest.Call) (any, error) {
	a := c.Args
	q := api.JournalQuery{
		Service: a["service"], After: a["startcursor"], Before: a["endcursor"],
		Limit: int(min(cmp.Or(a.Int("lastentries", 0), api.MaxJournalEntries), api.MaxJournalEntries)),
	}
	if a.Has("since") {
		q.Since = time.Unix(a.Int("since", 0), 0)
	}
	if a.Has("until") {
		q.Until = time.Unix(a.Int("until", 0), 0)
	}
	switch timed := a.Has("since") || a.Has("until"); {
	case q.After != "" && (timed || q.Before != ""):
		return nil, rest.InvalidParam("startcursor", "cannot be combined with endcursor, since or until")
	case q.Before != "" && timed:
		return nil, rest.InvalidParam("endcursor", "cannot be combined with since or until")
	}
	entries, err := h.system.Journal(ctx, q)
	if err != nil || len(entries) == 0 {
		return []string{}, err
	}
	out := []string{entries[0].Cursor}
	for _, e := range entries {
		out = append(out, e.Text)
	}
	return append(out, entries[len(entries)-1].Cursor), nil
}

// syslogPage is the default of the parameter limit, as in Proxmox VE.
const syslogPage = 50

// syslog returns a page of numbered lines.
func (h *System) syslog(ctx context.Context, c *rest.Call) (any, error) {
	now, err := h.system.Time()
	if err != nil {
		return nil, err
	}
	zone, err := time.LoadLocation(now.TimeZone)
	if err != nil {
		zone = time.FixedZone(now.TimeZone, int(now.LocalTime-now.Time))
	}
	q := api.JournalQuery{Service: c.Args["service"], Limit: api.MaxJournalEntries}
	if q.Since, err = localTime(c.Args, "since", zone); err != nil {
		return nil, err
	}
	if q.Until, err = localTime(c.Args, "until", zone); err != nil {
		return nil, err
	}
	entries, err := h.system.Journal(ctx, q)
	return rest.LogPage(entries, c.Args, syslogPage, func(e api.JournalEntry) string { return e.Text }), err
}

// localTime returns the zero time if the parameter is missing.
func localTime(a rest.Args, name string, zone *time.Location) (time.Time, error) {
	if !a.Has(name) {
		return time.Time{}, nil
	}
	for _, layout := range []string{time.DateTime, "2006-01-02 15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, a[name], zone); err == nil {
			return t, nil
		}
	}
	return time.Time{}, rest.InvalidParam(name, "%q is not a valid time; use the form 2026-01-31 14:30:00", a[name])
}
