package hostinfo

import "testing"

func TestTheReclaimablePartOfTheARCIsAvailable(t *testing.T) {
	const meminfo = "MemTotal:       16777216 kB\nMemAvailable:    1048576 kB\nHugePages_Total:       0\n"
	const head = "9 1 0x01 147 39984 4052 9921\nname    type data\nc_min   4    1073741824\ndata_size 4 7\n"
	for arcstats, wantGiB := range map[string]int64{
		"":                            1,
		head + "size 4 4096\n":        1,
		head + "size 4 10737418240\n": 10,
		head + "size 4 99737418240\n": 16,
	} {
		if got := parseMeminfo(meminfo, arcstats)["MemAvailable"]; got != wantGiB<<30 {
			t.Errorf("%q: %d bytes available, want %d GiB", arcstats, got, wantGiB)
		}
	}
}
