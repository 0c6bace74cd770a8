// Package calendar says when a job runs that has a schedule, in the words of Proxmox VE's calendar events:
//
//	[WEEKDAYS] [[YEARS-]MONTHS-DAYS] [[HOURS:]MINUTES[:SECONDS]] [UTC]
//
//	*/15                    every 15 minutes
//	22:30                   every day at half past ten in the evening
//	mon..fri 8..18/2:0/10   on workdays, in every second hour from 8 to 18, every 10 minutes
//	sat *-1..7 3:15         on the first Saturday of each month
//	hourly, daily, weekly … as their names say
//	every 10s               so long after the last time; Proxmox VE does not have this one
//
// It runs nothing and has no clock. Invariant: an event is never earlier than asked for, and one that the clock jumps over comes when it jumps.
// Start reading with [Parse] and [Event.Next].
package calendar

import (
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Event is a time that comes again and again. Parse makes it.
type Event struct {
	every                         time.Duration // 0 for one that follows the clock
	weekdays, years, months, days field
	hours, minutes, seconds       field
	utc                           bool // instead of the local zone
}

// The bounds of `every`. Nothing that is scheduled is done more often than once a second.
const (
	shortest = time.Second
	longest  = 366 * 24 * time.Hour
)

// Every is the pause between two times of an event that counts from the last one, and 0 for one that follows the clock.
func (e Event) Every() time.Duration { return e.every }

// horizon is how far Next looks: a 29th of February is a given day of the week every 28 years, and every 40 over a century's end.
const horizon = 41

// Next is the first time of the event after a moment, by the clock of that moment's zone. It is zero for an event that never comes.
// What the clock shows twice, when it is set back, comes twice.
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
		if !end.IsZero() && !end.After(in) { // so it is on the last day of leap years
			end = in.AddDate(0, 0, 1)
		}
		limit := last
		var skipped time.Duration // what the clock does not show when it is set forward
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

// within is the first time after a moment and before limit, in a zone that does not change.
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

// at is the first time of a day that is after a moment, zero if there is none.
func (e Event) at(day, after time.Time) time.Time {
	for h := range 24 {
		hour := day.Add(time.Duration(h) * time.Hour)
		if !e.hours.has(h) || !hour.Add(time.Hour).After(after) {
			continue
		}
		for s := range 3600 {
			if t := hour.Add(time.Duration(s) * time.Second); t.After(after) && e.minutes.has(s/60) && e.seconds.has(s%60) {
				return t
			}
		}
	}
	return time.Time{}
}

// named are the words that stand for a whole event.
func named() map[string]string {
	return map[string]string{
		"minutely": "*:*", "hourly": "*:0", "daily": "0:0", "weekly": "mon 0:0", "monthly": "*-1 0:0", "quarterly": "1,4,7,10-1 0:0",
		"semiannually": "1,7-1 0:0", "semi-annually": "1,7-1 0:0", "yearly": "1-1 0:0", "annually": "1-1 0:0",
	}
}

// Parse reads an event. Errors are model.ErrInvalid and say what to write.
func Parse(text string) (Event, error) {
	text, utc := strings.CutSuffix(strings.TrimSpace(strings.ToLower(text)), "utc")
	words := strings.Fields(text)
	if len(words) == 2 && words[0] == "every" {
		return parseEvery(words[1])
	}
	if len(words) == 1 && named()[words[0]] != "" {
		words = strings.Fields(named()[words[0]])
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
		return Event{}, invalid("unexpected %q; specify weekdays, date and time in that order, as in sat *-1..7 3:15", words[0])
	}
	return e, nil
}

func invalid(format string, args ...any) error { return model.Invalidf("schedule", format, args...) }

func parseEvery(text string) (Event, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d < shortest || d > longest {
		return Event{}, invalid("invalid interval %q; use at least one second, as in every 10s, every 5m or every 2h", text)
	}
	return Event{every: d}, nil
}
