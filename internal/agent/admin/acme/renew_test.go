package acme_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

func TestTheCertificateAuthorityCanAskForAnEarlyRenewal(t *testing.T) {
	s := newFixture(t, false)
	s.run("sauh node certificate order n1 --domain n1.example.test")
	first, now := s.own.Leaf().SerialNumber, time.Now()
	window := func(start, end time.Duration) string {
		return fmt.Sprintf(`{"suggestedWindow": {"start": %q, "end": %q}}`,
			now.Add(start).Format(time.RFC3339), now.Add(end).Format(time.RFC3339))
	}
	for _, c := range []struct {
		hours    time.Duration
		response string
		renewed  bool
	}{
		{0, "not JSON", false},
		{6, window(time.Hour, -time.Hour), false},
		{12, window(100*time.Hour, 101*time.Hour), false},
		{13, window(-time.Hour, time.Hour), false}, // Pebble wants no query for six hours
		{18, window(-time.Hour, time.Hour), true},
	} {
		testutil.Must(t, s.pebble.store.SetARIResponse(first, c.response))
		s.service.RenewDue(t.Context(), now.Add(c.hours*time.Hour))
		if renewed := s.own.Leaf().SerialNumber.Cmp(first) != 0; renewed != c.renewed {
			t.Fatalf("%+v: renewed is %t; %v", c, renewed, s.posted)
		}
	}
}

func TestAFailingRenewalBacksOffToOnceADay(t *testing.T) {
	s := newFixture(t, false)
	s.run("sauh node certificate order n1 --domain n1.example.test")
	s.pebble.Close()
	before := len(testutil.Value(s.Agent.Tasks.ListTasks(t.Context()))(t))
	var attempts []int
	for hour := range 80 {
		s.service.RenewDue(t.Context(), s.own.Leaf().NotAfter.Add(time.Duration(hour-100)*time.Hour))
		if tasks := testutil.Value(s.Agent.Tasks.ListTasks(t.Context()))(t); len(tasks) > before+len(attempts) {
			attempts = append(attempts, hour)
		}
	}
	if diff := cmp.Diff([]int{0, 1, 3, 7, 15, 31, 55, 79}, attempts); diff != "" {
		t.Errorf("the hours of the attempts (-want +got):\n%s", diff)
	}
}
