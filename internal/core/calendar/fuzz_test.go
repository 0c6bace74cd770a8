package calendar_test

import (
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
)

func FuzzSchedules(f *testing.F) {
	for _, text := range []string{
		"*/15", "mon..fri 8..18/2:0/10", "sat 2030-*-1..7 3:15:20 UTC", "every 10s", "daily", "sun,tue-wed 9-17:30",
	} {
		f.Add(text)
	}
	now := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := calendar.ParseWindow(text); err != nil && !errors.Is(err, model.ErrInvalid) {
			t.Errorf("window %q: got %v, want ErrInvalid", text, err)
		}
		event, err := calendar.Parse(text)
		if err != nil {
			if !errors.Is(err, model.ErrInvalid) {
				t.Errorf("%q: got %v, want ErrInvalid", text, err)
			}
			return
		}
		next := event.Next(now)
		if next.IsZero() {
			return
		}
		if !next.After(now) || event.Every() == 0 && !event.Next(next.Add(-time.Second)).Equal(next) {
			t.Errorf("%q: the next time after %v is %v, and after the second before that, %v",
				text, now, next, event.Next(next.Add(-time.Second)))
		}
	})
}
