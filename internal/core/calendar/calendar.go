// Package calendar computes when a scheduled job runs. Schedules use the syntax of Proxmox VE's calendar events:
//
//	[WEEKDAYS] [[YEARS-]MONTHS-DAYS] [[HOURS:]MINUTES[:SECONDS]] [UTC]
//
//	*/15                    every 15 minutes
//	22:30                   every day at 22:30
//	mon..fri 8..18/2:0/10   on workdays, in every second hour from 8 to 18, every 10 minutes
//	sat *-1..7 3:15         on the first Saturday of each month
//	hourly, daily, weekly … shorthands
//	every 10s               at an interval after the last run; not in Proxmox VE
//
// The package runs nothing and has no clock. Invariant: an event never occurs earlier than specified, and one that a
// daylight saving change skips occurs at the change. Start reading at [Parse] and [Event.Next].
package calendar

import (
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Event is a recurring schedule. Create one with Parse.
type Event struct {
	every                         time.Duration // 0 for a wall-clock schedule
	weekdays, years, months, days field
	hours, minutes, seconds       field
	utc                           bool // instead of the local zone
}

// The bounds of `every`. No job runs more often than once a second.
const (
	minInterval = time.Second
	maxInterval = 366 * 24 * time.Hour
)

// Every returns the interval of an `every` schedule, or 0 for a wall-clock schedule.
func (e Event) Every() time.Duration { return e.every }

// horizon is how many years Next searches: February 29 falls on a given weekday every 28 years, or after 40 across the
// end of a century.
const horizon = 41

// Next returns the first occurrence after the given time, in that time's zone, or the zero time if there is none. A
// wall-clock time that repeats when the clock is set back occurs twice.
func (e Event) Next(after time.Time) time.Time {
	if e.every > 0 {
		return after.Add(e.every)
	}
	if e.utc {
		e.utc = false
		if next := e.Next(after.UTC()); !next.IsZero() {
			return next.In(after.Location())
		}
		return time.Time{}
	}
	last := after.AddDate(horizon, 0, 0)
	for from, in := after, after; in.Before(last); {
		zone, offset := in.Zone()
		_, end := in.ZoneBounds()
		if !end.IsZero() && !end.After(in) { // this happens on the last day of a leap year
			end = in.AddDate(0, 0, 1)
		}
		limit := last
		var skipped time.Duration // the time skipped when the clock is set forward
		if !end.IsZero() && end.Before(last) {
			_, then := end.In(after.Location()).Zone()
			skipped = max(0, time.Duration(then-offset)*time.Second)
			limit = end.Add(skipped)
		}
		next := e.within(from.In(time.FixedZone(zone, offset)), limit)
		switch {
		case !next.IsZero() && (end.IsZero() || next.Before(end)):
			return next.In(after.Location())
		case end.IsZero():
			return time.Time{}
		case !next.IsZero() && next.Before(end.Add(skipped)):
			return end.In(after.Location())
		}
		in = end.In(after.Location())
		from = in.Add(-time.Nanosecond)
	}
	return time.Time{}
}

// within returns the first occurrence between after and limit, in a zone with a fixed offset.
func (e Event) within(after, limit time.Time) time.Time {
	y, m, d := after.Date()
	for day := time.Date(y, m, d, 0, 0, 0, 0, after.Location()); day.Before(limit); day = day.AddDate(0, 0, 1) {
		if !e.on(day) {
			continue
		}
		if t := e.at(day, after); !t.IsZero() {
			return t
		}
	}
	return time.Time{}
}

func (e Event) on(day time.Time) bool {
	y, m, d := day.Date()
	return e.weekdays.has(int(day.Weekday())) && e.years.has(y) && e.months.has(int(m)) && e.days.has(d)
}

// at returns the first occurrence on a day that is later than after, or the zero time.
func (e Event) at(day, after time.Time) time.Time {
	for h := range 24 {
		hour := day.Add(time.Duration(h) * time.Hour)
		if !e.hours.has(h) || !hour.Add(time.Hour).After(after) {
			continue
		}
		for s := range 3600 {
			if t := hour.Add(time.Duration(s) * time.Second); t.After(after) && e.minutes.has(s/60) &&
				e.seconds.has(s%60) {
				return t
			}
		}
	}
	return time.Time{}
}

// shorthands maps the keywords to their full schedules.
func shorthands() map[string]string {
	return map[string]string{
		"minutely": "*:*", "hourly": "*:0", "daily": "0:0", "weekly": "mon 0:0", "monthly": "*-1 0:0",
		"quarterly":    "1,4,7,10-1 0:0",
		"semiannually": "1,7-1 0:0", "semi-annually": "1,7-1 0:0", "yearly": "1-1 0:0", "annually": "1-1 0:0",
	}
}

// Parse parses a schedule. Errors match model.ErrInvalid and describe the expected syntax.
func Parse(text string) (Event, error) {
	text, utc := strings.CutSuffix(strings.TrimSpace(strings.ToLower(text)), "utc")
	words := strings.Fields(text)
	if len(words) == 2 && words[0] == "every" {
		return parseEvery(words[1])
	}
	if len(words) == 1 && shorthands()[words[0]] != "" {
		words = strings.Fields(shorthands()[words[0]])
	}
	if len(words) == 0 {
		return Event{}, invalid("must not be empty; use a value such as */15, 22:30, mon..fri 8:00 or daily")
	}
	e := Event{seconds: field{{0, 0, 1}}, minutes: field{{0, 0, 1}}, hours: field{{0, 0, 1}}, utc: utc}
	for _, part := range []struct {
		is   func(string) bool
		read func(*Event, string) error
	}{{isWeekdays, (*Event).readWeekdays}, {isDate, (*Event).readDate}, {isTime, (*Event).readTime}} {
		if len(words) > 0 && part.is(words[0]) {
			if err := part.read(&e, words[0]); err != nil {
				return Event{}, err
			}
			words = words[1:]
		}
	}
	if len(words) > 0 {
		return Event{}, invalid("unexpected %q; specify weekdays, date and time in that order, as in sat *-1..7 3:15",
			words[0])
	}
	return e, nil
}

func invalid(format string, args ...any) error { return model.Invalidf("schedule", format, args...) }

func parseEvery(text string) (Event, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d < minInterval || d > maxInterval {
		return Event{}, invalid("invalid interval %q; use at least one second, as in every 10s, every 5m or every 2h",
			text)
	}
	return Event{every: d}, nil
}
