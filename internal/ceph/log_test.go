package ceph_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheLogIsFilteredBeforeItIsPaged(t *testing.T) {
	a, b, c, d := "[INF] a", "[DBG] b [ERR]", "[WRN] c", "[ERR] d"
	for q, want := range map[ceph.LogQuery]ceph.LogPage{
		{}:                                    {Lines: []string{a, b, c, d}, First: 1, Total: 4},
		{Start: 1, Limit: 2}:                  {Lines: []string{b, c}, First: 2, Total: 4},
		{Start: 9}:                            {First: 10, Total: 4},
		{Level: "info", Tail: true, Limit: 2}: {Lines: []string{c, d}, First: 2, Total: 3},
		{Level: "error", Tail: true}:          {Lines: []string{d}, First: 1, Total: 1},
	} {
		got, err := ceph.ReadLog(strings.NewReader(strings.Join([]string{a, b, c, d}, "\n")), q)
		testutil.Must(t, err)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%+v (-want +got):\n%s", q, diff)
		}
	}
}

func TestRecentEntriesHaveTheFormatOfTheLogFile(t *testing.T) {
	got, err := ceph.FormatLog([]byte(`[{"name":"mon.n1","rank":"mon.0","stamp":"2026-01-02T03:04:05.000000+0000",` +
		`"seq":7,"channel":"cluster","priority":"[INF]","message":"osd.0 boot"}]`))
	if want := "2026-01-02T03:04:05.000000+0000 mon.n1 (mon.0) 7 : cluster [INF] osd.0 boot\n"; got != want ||
		err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestSharedConfigRoundTrip(t *testing.T) {
	for _, small := range []bool{false, true} {
		want := ceph.Shared{
			FSID: "f5", Public: netip.MustParsePrefix("10.0.1.0/24"), Private: netip.MustParsePrefix("10.0.2.0/24"),
			Size: 4, MinSize: 3, Small: small,
		}
		if got := ceph.ParseShared([]byte(want.Text())); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
