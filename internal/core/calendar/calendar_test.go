package calendar_test

import (
	"errors"
	"testing"
	"time"
	_ "time/tzdata"

	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
)

const form = "2006-01-02 15:04:05 MST"

func in(t *testing.T, zone, text string) time.Time {
	t.Helper()
	loc, err := time.LoadLocation(zone)
	if err != nil {
		t.Fatal(err)
	}
	at, err := time.ParseInLocation("2006-01-02 15:04:05", text, loc)
	if err != nil {
		t.Fatal(err)
	}
	return at
}

func TestNextOccurrence(t *testing.T) {
	const now = "2026-12-17 18:37:29" // a Thursday
	for _, tt := range []struct{ event, after, want string }{
		{"*/15", now, "2026-12-17 18:45:00 UTC"},
		{"*/15", "2026-12-17 18:45:00", "2026-12-17 19:00:00 UTC"},
		{"*", now, "2026-12-17 18:38:00 UTC"},
		{"30", now, "2026-12-17 19:30:00 UTC"},
		{"22:30", now, "2026-12-17 22:30:00 UTC"},
		{"12:05", now, "2026-12-18 12:05:00 UTC"},
		{"12:5:7", now, "2026-12-18 12:05:07 UTC"},
		{"*:*:0/20", now, "2026-12-17 18:37:40 UTC"},
		{"mon..fri", "2026-12-18 00:00:00", "2026-12-21 00:00:00 UTC"},
		{"mon..fri 8..18/2:0/10", now, "2026-12-17 18:40:00 UTC"},
		{"mon..fri 8..18/2:0/10", "2026-12-18 18:50:00", "2026-12-21 08:00:00 UTC"},
		{"mon..wed 30/10", now, "2026-12-21 00:30:00 UTC"},
		{"fri 12..13:5/20", "2026-12-18 12:45:00", "2026-12-18 13:05:00 UTC"},
		{"Sat 3:15", now, "2026-12-19 03:15:00 UTC"},
		{"sunday", now, "2026-12-20 00:00:00 UTC"},
		{"sun..tue", "2026-12-20 00:00:00", "2026-12-21 00:00:00 UTC"},
		{"sat *-1..7 15:00", now, "2027-01-02 15:00:00 UTC"},
		{"*-05", now, "2027-01-05 00:00:00 UTC"},
		{"2027-10-21", now, "2027-10-21 00:00:00 UTC"},
		{"mon 2-29", now, "2044-02-29 00:00:00 UTC"},
		{"hourly", now, "2026-12-17 19:00:00 UTC"},
		{"daily", now, "2026-12-18 00:00:00 UTC"},
		{"weekly", now, "2026-12-21 00:00:00 UTC"},
		{"quarterly", now, "2027-01-01 00:00:00 UTC"},
		{"every 10s", now, "2026-12-17 18:37:39 UTC"},
	} {
		e, err := calendar.Parse(tt.event)
		if err != nil {
			t.Errorf("%s: %v", tt.event, err)
			continue
		}
		if got := e.Next(in(t, "UTC", tt.after)).Format(form); got != tt.want {
			t.Errorf("%q after %s is %s, want %s", tt.event, tt.after, got, tt.want)
		}
	}
}

func TestDaylightSavingChangeSkipsNoEvent(t *testing.T) {
	for _, tt := range []struct {
		event, after string
		want         []string
	}{
		{"2:30", "2026-03-28 12:00:00", []string{"2026-03-29 03:00:00 CEST", "2026-03-30 02:30:00 CEST"}},
		{
			"*/30", "2026-03-29 01:20:00",
			[]string{"2026-03-29 01:30:00 CET", "2026-03-29 03:00:00 CEST", "2026-03-29 03:30:00 CEST"},
		},
		{"*/30", "2026-10-25 01:50:00", []string{
			"2026-10-25 02:00:00 CEST", "2026-10-25 02:30:00 CEST", "2026-10-25 02:00:00 CET",
			"2026-10-25 02:30:00 CET", "2026-10-25 03:00:00 CET",
		}},
		{
			"2:30", "2026-10-24 12:00:00",
			[]string{"2026-10-25 02:30:00 CEST", "2026-10-25 02:30:00 CET", "2026-10-26 02:30:00 CET"},
		},
		{"12:00", "2026-03-28 13:00:00", []string{"2026-03-29 12:00:00 CEST"}},
	} {
		e, err := calendar.Parse(tt.event)
		if err != nil {
			t.Fatal(err)
		}
		at := in(t, "Europe/Berlin", tt.after)
		for _, want := range tt.want {
			at = e.Next(at)
			if got := at.Format(form); got != want {
				t.Errorf("%q after %s is %s, want %s", tt.event, tt.after, got, want)
				break
			}
		}
	}
}

func TestImpossibleEventReturnsZeroTime(t *testing.T) {
	for _, event := range []string{"2-30", "2015-10-21", "*-4,6-31"} {
		for _, zone := range []string{"UTC", "Europe/Berlin"} {
			e, err := calendar.Parse(event)
			if err != nil {
				t.Fatal(err)
			}
			if got := e.Next(in(t, zone, "2026-12-17 00:00:00")); !got.IsZero() {
				t.Errorf("%q occurs at %s", event, got)
			}
		}
	}
}

func TestInvalidScheduleIsRejected(t *testing.T) {
	for _, text := range []string{
		"", " ", "never", "25:00", "12:60", "*/-1", "utc", "*/x", "18..8:00", "mon..xyz", "mon/2", "12:00 mon",
		"1-2-3-4", "13-1", "1:2:3:4", "every", "every 0s", "every 10", "12:00 13:00", "-", "..", "/", ":",
	} {
		if _, err := calendar.Parse(text); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
