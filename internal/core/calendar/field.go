package calendar

import (
	"cmp"
	"strconv"
	"strings"
)

// field is the set of values that one part of a schedule allows; an empty field allows all.
type field []span

// span is every step-th number from first to last.
type span struct{ first, last, step int }

func (f field) has(n int) bool {
	for _, s := range f {
		if n >= s.first && n <= s.last && (n-s.first)%s.step == 0 {
			return true
		}
	}
	return len(f) == 0
}

// parseField parses a comma-separated list of "*", "5", "8..18", "0/10" and "8..18/2".
func parseField(what, text string, low, high int, number func(string) (int, bool)) (field, error) {
	var f field
	for part := range strings.SplitSeq(text, ",") {
		s := span{low, high, 1}
		body, step, stepped := strings.Cut(part, "/")
		if stepped {
			n, err := strconv.Atoi(step)
			if err != nil || n < 0 {
				return nil, invalid("invalid repetition in %q; use a form such as */15 or 8..18/2", part)
			}
			s.step = cmp.Or(n, high+1) // as in Proxmox VE, */00 does not repeat
		}
		first, last, ranged := strings.Cut(body, "..")
		var ok bool
		if body != "*" {
			if s.first, ok = number(first); !ok || s.first < low || s.first > high {
				return nil, invalid("%q is not a valid %s", first, what)
			}
			if !ranged && !stepped {
				s.last = s.first
			}
		}
		if ranged {
			if s.last, ok = number(last); !ok || s.last < low || s.last > high {
				return nil, invalid("%q is not a valid %s", last, what)
			}
			if s.last < s.first {
				return nil, invalid("range %q ends before it starts; put the earlier %s first", part, what)
			}
		}
		f = append(f, s)
	}
	return f, nil
}

func decimal(text string) (int, bool) {
	n, err := strconv.Atoi(text)
	return n, err == nil
}

// weekday reads a day's name, or its first three letters. Monday is 1 and Sunday 7.
func weekday(text string) (int, bool) {
	for i, name := range []string{"monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"} {
		if text == name || text == name[:3] {
			return i + 1, true
		}
	}
	return 0, false
}

func isWeekdays(word string) bool { return word[0] >= 'a' && word[0] <= 'z' }
func isDate(word string) bool     { return strings.Contains(word, "-") }
func isTime(word string) bool     { return strings.ContainsAny(word[:1], "*0123456789") }

func (e *Event) readWeekdays(text string) (err error) {
	if strings.Contains(text, "/") {
		return invalid("weekdays do not support repetition in %q; list the days, as in mon,wed,fri", text)
	}
	parts := strings.Split(text, ",")
	for i, part := range parts { // a range may wrap around the end of the week
		from, to, _ := strings.Cut(part, "..")
		first, _ := weekday(from)
		if last, ok := weekday(to); ok && last < first {
			parts[i] = from + "..sun,mon.." + to
		}
	}
	f, err := parseField("day of the week", strings.Join(parts, ","), 1, 7, weekday)
	for _, s := range f {
		if s.last == 7 { // time.Sunday is 0
			f = append(f, span{0, 0, 1})
		}
	}
	e.weekdays = f
	return err
}

func (e *Event) readDate(text string) (err error) {
	parts := strings.Split(text, "-")
	if len(parts) > 3 {
		return invalid("invalid date %q; use year-month-day or month-day", text)
	}
	if len(parts) == 3 {
		if e.years, err = parseField("year", parts[0], 1970, 9999, decimal); err != nil {
			return err
		}
		parts = parts[1:]
	}
	if e.months, err = parseField("month", parts[0], 1, 12, decimal); err != nil {
		return err
	}
	e.days, err = parseField("day of the month", parts[1], 1, 31, decimal)
	return err
}

func (e *Event) readTime(text string) (err error) {
	parts := strings.Split(text, ":")
	if len(parts) > 3 {
		return invalid("invalid time %q; use hour:minute, or only minutes, as in */15", text)
	}
	e.hours = nil // minutes without an hour apply to every hour
	if len(parts) > 1 {
		if e.hours, err = parseField("hour", parts[0], 0, 23, decimal); err != nil {
			return err
		}
		parts = parts[1:]
	}
	if e.minutes, err = parseField("minute", parts[0], 0, 59, decimal); err != nil || len(parts) == 1 {
		return err
	}
	e.seconds, err = parseField("second", parts[1], 0, 59, decimal)
	return err
}
