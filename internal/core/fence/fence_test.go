package fence_test

import (
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
)

const (
	uuid     = "4c4c4544-004a-3810-8051-b4c04f433232"
	other    = "4c4c4544-004a-3810-8051-b4c04f433299"
	smbios   = "44454c4c-4a00-1038-8051-b4c04f433232" // uuid with its first three fields reversed
	reversed = "3232434f-c0b4-5180-1038-4a0044454c4c" // uuid fully reversed
)

const ms = time.Millisecond

// bmc returns an identified method that has passed a query-only test and has a gap of 400 ms.
func bmc() fence.Method {
	return fence.Method{
		Name: "ipmi: b", Node: "n2", Kind: fence.Power, UUID: uuid, MinOffTime: 400 * ms, Digest: "d1",
		LastTest: fence.TestResult{Digest: "d1", At: 5},
	}
}

func reading(at time.Duration, p fence.PowerState) fence.Reading {
	return fence.Reading{Power: p, UUID: uuid, Asked: at, Answered: at + 10*ms}
}

func read(readings ...fence.Reading) fence.Evidence { return fence.Evidence{Readings: readings} }

func off(at ...time.Duration) fence.Evidence {
	var ev fence.Evidence
	for _, a := range at {
		ev.Readings = append(ev.Readings, reading(a, fence.Off))
	}
	return ev
}

func TestTwoOffReadingsProvePowerOffSinceFirstRequest(t *testing.T) {
	got, err := fence.Judge(bmc(), off(1000*ms, 1410*ms), nil)
	want := fence.Proof{
		Node: "n2", Method: "ipmi: b", Kind: fence.Power, Grade: fence.Tested, Since: 1000 * ms, Lasted: 400 * ms,
	}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if !got.Covers(100) || !got.Covers(4711) {
		t.Error("it does not cover every guest")
	}
}

func TestRejectedEvidence(t *testing.T) {
	failed := fence.TestResult{Digest: "d1", At: 5, Failed: "device failure"}
	with := func(change func(*fence.Method)) fence.Method { m := bmc(); change(&m); return m }
	named := func(u string) fence.Evidence {
		ev := off(1000*ms, 2000*ms)
		ev.Readings[1].UUID = u
		return ev
	}
	for _, c := range []struct {
		name   string
		method fence.Method
		ev     fence.Evidence
		signs  []fence.Sign
		want   error
	}{
		{"no readings", bmc(), fence.Evidence{}, nil, fence.ErrNotOff},
		{"on", bmc(), read(reading(0, fence.On)), nil, fence.ErrNotOff},
		{
			"off, then unknown", bmc(),
			read(reading(1, fence.Off), reading(999*ms, fence.Off), reading(1000*ms, fence.Unknown)), nil,
			fence.ErrNotOff,
		},
		{"off once", bmc(), off(1000 * ms), nil, fence.ErrNotVerified},
		{"second reading too soon", bmc(), off(1000*ms, 1409*ms), nil, fence.ErrNotVerified},
		{"untested, and off too briefly despite a short configured gap", with(func(m *fence.Method) {
			m.LastTest = fence.TestResult{}
		}), off(1000*ms, 3009*ms), nil, fence.ErrNotVerified},
		{
			"off, on, off", bmc(), read(reading(0, fence.Off), reading(500*ms, fence.On), reading(1000*ms, fence.Off)),
			nil, fence.ErrNotVerified,
		},
		{"another machine", bmc(), named(other), nil, fence.ErrWrongMachine},
		{"BMC reports no UUID", bmc(), named(""), nil, fence.ErrUnidentified},
		{
			"BMC reports a placeholder UUID", bmc(), named("00000000-0000-0000-0000-000000000000"), nil,
			fence.ErrUnidentified,
		},
		{
			"unknown node UUID", with(func(m *fence.Method) { m.UUID = "" }), off(1000*ms, 2000*ms), nil,
			fence.ErrUnidentified,
		},
		{"node has a placeholder UUID", with(func(m *fence.Method) {
			m.UUID = "03000200-0400-0500-0006-000700080009"
		}), off(1000*ms, 2000*ms), nil, fence.ErrUnidentified},
		{
			"uuid any, never tested", with(func(m *fence.Method) { m.UUID, m.AnyUUID = "", true }),
			off(1000*ms, 2000*ms), nil, fence.ErrTestFailed,
		},
		{"uuid any, tested only by a query", with(func(m *fence.Method) {
			m.UUID, m.AnyUUID, m.LastTest = "", true, fence.TestResult{Digest: "d1", At: 5}
		}), off(1000*ms, 2000*ms), nil, fence.ErrTestFailed},
		{
			"failed fence test", with(func(m *fence.Method) { m.LastTest = failed }), off(1000*ms, 2000*ms), nil,
			fence.ErrTestFailed,
		},
		{
			"heartbeat after the readings", bmc(), off(1000*ms, 2000*ms),
			[]fence.Sign{{Kind: fence.Heartbeat, At: 1001 * ms}},
			fence.ErrAlive,
		},
		{
			"renewal at the same instant", bmc(), off(1000*ms, 2000*ms),
			[]fence.Sign{{Kind: fence.Renewal, At: 1000 * ms}},
			fence.ErrAlive,
		},
		{"BMC is known to report off early", with(func(m *fence.Method) {
			m.LastTest = fence.TestResult{Digest: "d1", At: 5, PoweredOff: true, OffEarlyBy: 700 * ms}
		}), off(1000*ms, 2000*ms), nil, fence.ErrNotVerified},
		{
			"storage does not blocklist the node",
			fence.Method{Kind: fence.Storage},
			fence.Evidence{},
			nil,
			fence.ErrNotOff,
		},
		{
			"blocklisting covers no guests",
			fence.Method{Kind: fence.Storage},
			fence.Evidence{Blocklisting: &fence.Blocklisting{At: 1}},
			nil, fence.ErrNotCovered,
		},
	} {
		got, err := fence.Judge(c.method, c.ev, c.signs)
		if !errors.Is(err, c.want) {
			t.Errorf("%s: %+v, %v, want %v", c.name, got, err, c.want)
		}
		if verified := fence.Verified(c.method, c.ev.Readings); verified && c.method.Kind == fence.Power &&
			errors.Is(err, fence.ErrNotVerified) {
			t.Errorf("%s: counts as verified", c.name)
		}
	}
}

func TestAcceptedEvidence(t *testing.T) {
	with := func(change func(*fence.Method)) fence.Method { m := bmc(); change(&m); return m }
	for _, c := range []struct {
		name   string
		method fence.Method
		ev     fence.Evidence
		signs  []fence.Sign
		grade  fence.Grade
	}{
		{
			"on, then off long enough", bmc(),
			read(reading(0, fence.On), reading(1000*ms, fence.Off), reading(1500*ms, fence.Off)), nil, fence.Tested,
		},
		{
			"heartbeat before the readings", bmc(), off(1000*ms, 2000*ms),
			[]fence.Sign{{Kind: fence.Heartbeat, At: 999 * ms}},
			fence.Tested,
		},
		{
			"untested, off long enough", with(func(m *fence.Method) { m.LastTest = fence.TestResult{} }),
			off(1000*ms, 3010*ms), nil, fence.Untested,
		},
		{"failed test of another configuration", with(func(m *fence.Method) {
			m.LastTest = fence.TestResult{Digest: "d0", At: 5, Failed: "old"}
		}), off(1000*ms, 3010*ms), nil, fence.Untested},
		{"uuid any, tested by powering off", with(func(m *fence.Method) {
			m.UUID, m.AnyUUID, m.LastTest = "", true, fence.TestResult{Digest: "d1", At: 5, PoweredOff: true}
		}), off(1000*ms, 2000*ms), nil, fence.Unidentified},
	} {
		got, err := fence.Judge(c.method, c.ev, c.signs)
		if err != nil || got.Grade != c.grade {
			t.Errorf("%s: %+v, %v, want grade %s", c.name, got, err, c.grade)
		}
	}
}

func TestRequiredOffTimeIsLongerUntilPowerOffIsTested(t *testing.T) {
	tested := func(r fence.TestResult) fence.TestResult { r.At, r.Digest = 5, "d1"; return r }
	for _, c := range []struct {
		gap      time.Duration
		lastTest fence.TestResult
		want     time.Duration
	}{
		{0, fence.TestResult{}, fence.UntestedOffTime},
		{0, tested(fence.TestResult{}), fence.UntestedOffTime},
		{0, tested(fence.TestResult{PoweredOff: true}), fence.TestedOffTime},
		{0, fence.TestResult{At: 5, Digest: "another", PoweredOff: true}, fence.UntestedOffTime},
		{0, tested(fence.TestResult{PoweredOff: true, OffEarlyBy: 3 * time.Second}), 6 * time.Second},
		{time.Second, fence.TestResult{}, fence.UntestedOffTime},
		{time.Second, fence.TestResult{At: 5, Digest: "another"}, fence.UntestedOffTime},
		{time.Second, tested(fence.TestResult{Failed: "device failure"}), fence.UntestedOffTime},
		{3 * time.Second, fence.TestResult{}, 3 * time.Second},
		{time.Second, tested(fence.TestResult{}), time.Second},
		{time.Second, tested(fence.TestResult{PoweredOff: true, OffEarlyBy: 800 * ms}), 1600 * ms},
	} {
		m := bmc()
		m.MinOffTime, m.LastTest = c.gap, c.lastTest
		if got := m.RequiredOffTime(); got != c.want {
			t.Errorf("gap %v, test result %+v: %v, want %v", c.gap, c.lastTest, got, c.want)
		}
	}
}

func TestBlocklistingHoldsDespiteSignsOfLife(t *testing.T) {
	m := fence.Method{Name: "ceph: c", Node: "n2", Kind: fence.Storage}
	ev := fence.Evidence{Blocklisting: &fence.Blocklisting{At: 1000 * ms, Guests: []model.VMID{100, 102}}}
	p, err := fence.Judge(m, ev, []fence.Sign{
		{Kind: fence.Heartbeat, At: 2000 * ms}, {Kind: fence.Renewal, At: 2000 * ms},
	})
	if err != nil || !p.Covers(100) || p.Covers(101) || !p.Covers(102) {
		t.Errorf("%+v, %v", p, err)
	}
}

func TestUUIDMatchesInEveryByteOrder(t *testing.T) {
	for _, spelling := range []string{
		uuid, smbios, reversed, "4C4C4544004A38108051B4C04F433232", "urn:uuid:" + uuid, "{" + uuid + "}",
	} {
		if !fence.SameSystem(uuid, spelling) || !fence.SameSystem(spelling, uuid) {
			t.Errorf("%s is not recognised", spelling)
		}
	}
	for _, spelling := range []string{other, "", "n2", uuid[1:]} {
		if fence.SameSystem(uuid, spelling) {
			t.Errorf("%q wrongly matches %s", spelling, uuid)
		}
	}
}

func TestAllOnRequiresEveryWritableDisk(t *testing.T) {
	rbd, local, iso := fence.Disk{Storage: "rbd", Writable: true}, fence.Disk{
		Storage: "local", Writable: true,
	}, fence.Disk{Storage: "local"}
	for _, c := range []struct {
		disks []fence.Disk
		want  bool
	}{
		{[]fence.Disk{rbd}, true},
		{[]fence.Disk{rbd, iso}, true},
		{[]fence.Disk{rbd, local}, false},
		{[]fence.Disk{local}, false},
		{[]fence.Disk{iso}, false},
		{nil, false},
	} {
		if got := fence.AllOn([]string{"rbd"}, c.disks); got != c.want {
			t.Errorf("%v: %v", c.disks, got)
		}
	}
}

func TestUnusableMethodNamesRemedy(t *testing.T) {
	for want, r := range map[string]fence.TestResult{
		"the fence device has not passed a test: the last test failed: it hangs; repair the device and test " +
			"it again": {Digest: "d1", At: 5, Failed: "it hangs"},
		"the fence device has not passed a test: the last test failed: it lies; repair the device and test it by " +
			"powering n2 off": {Digest: "d1", At: 5, Failed: "it lies", PowerOffFailed: true},
	} {
		m := bmc()
		m.LastTest = r
		if grade, err := m.Grade(); grade != fence.Unusable || err == nil || err.Error() != want {
			t.Errorf("%s, %v", grade, err)
		}
	}
}

func TestUnknownUUIDErrorSuggestsReportedUUID(t *testing.T) {
	m := bmc()
	m.UUID = ""
	for named, want := range map[string]string{
		uuid: "the BMC cannot be identified: the system UUID of n2 is unknown, and the BMC reports " + uuid +
			"; if this is the BMC of n2, set uuid=" + uuid,
		"": "the BMC cannot be identified: the system UUID of n2 is unknown, and the BMC reports none; set uuid=any, " +
			"which takes effect after a test that powers n2 off",
	} {
		if err := m.Identify(named); !errors.Is(err, fence.ErrUnidentified) || err.Error() != want {
			t.Errorf("%q: %v, want %s", named, err, want)
		}
	}
}
