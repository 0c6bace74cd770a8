package calendar

import (
	"regexp"
	"strings"
	"time"
)

// Window is a range of the time of day, on all or some days of the week.
type Window struct {
	weekdays field
	from, to int // minutes since midnight; to is excluded
}

var windowSyntax = regexp.MustCompile(`^(?:([a-z][a-z.,-]*)\s*)?(\d\d?)(?::([0-5]\d))?\s*-\s*(\d\d?)(?::([0-5]\d))?$`)

// ParseWindow reads a window such as "8-12", "mon..fri 9:00-17:30" or "sun,tue-wed 9-17".
func ParseWindow(text string) (Window, error) {
	m := windowSyntax.FindStringSubmatch(strings.ToLower(strings.TrimSpace(text)))
	if m == nil {
		return Window{}, invalid("invalid time range %q; use a form such as 8-12 or 'mon..fri 9:00-17:30'", text)
	}
	var e Event
	if m[1] != "" {
		if err := e.readWeekdays(strings.ReplaceAll(m[1], "-", "..")); err != nil {
			return Window{}, err
		}
	}
	minutes := func(hour, minute string) int {
		h, _ := decimal(hour)
		m, _ := decimal(minute) // 0 if it is omitted
		return 60*h + m
	}
	w := Window{weekdays: e.weekdays, from: minutes(m[2], m[3]), to: minutes(m[4], m[5])}
	if w.from > w.to || w.to > 24*60 {
		return Window{}, invalid("time range %q must end on the same day; split it, as in 22-24 and 0-6", text)
	}
	return w, nil
}

// Contains reports whether t, in its own time zone, is inside the window.
func (w Window) Contains(t time.Time) bool {
	minute := 60*t.Hour() + t.Minute()
	return w.weekdays.has(int(t.Weekday())) && w.from <= minute && minute < w.to
}
