package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/result"
)

// language formats texts and numbers. Each English text is written next to its translation, so neither can be missing.
type language struct{ indonesian bool }

// CheckLanguage accepts the languages of the report, and "" for the default.
func CheckLanguage(code string) error {
	if code != "" && code != "en" && code != "id" {
		return model.Invalidf("lang", "the report is not available in %q: use en (English) or id (Indonesian)", code)
	}
	return nil
}

func (l language) code() string { return l.t("en", "id") }

// t selects a text and formats it like fmt.Sprintf, with float64 arguments as localized numbers for %s.
func (l language) t(english, indonesian string, args ...any) string {
	format := english
	if l.indonesian {
		format = indonesian
	}
	args = slices.Clone(args)
	for i, a := range args {
		if v, ok := a.(float64); ok {
			args[i] = l.number(v)
		}
	}
	return fmt.Sprintf(format, args...)
}

// number keeps about three significant digits, and all digits before the decimal separator.
func (l language) number(v float64) string {
	decimals := 0
	switch a := math.Abs(v); {
	case a == math.Trunc(a):
	case a < 10:
		decimals = 2
	case a < 100:
		decimals = 1
	}
	return l.fixed(v, decimals)
}

func (l language) tick(v float64) string { return l.fixed(math.Round(v*1e6)/1e6+0, -1) }

// percent never rounds up to 100.
func (l language) percent(v float64, decimals int) string {
	if v == 100 {
		return "100\u00a0%"
	}
	unit := math.Pow(10, float64(decimals))
	return l.fixed(math.Floor(v*unit+1e-6)/unit, decimals) + "\u00a0%"
}

func (l language) fixed(v float64, decimals int) string {
	group, point := ",", "."
	if l.indonesian {
		group, point = point, group
	}
	whole, fraction, _ := strings.Cut(strconv.FormatFloat(math.Abs(v), 'f', decimals, 64), ".")
	for i := len(whole) - 3; i > 0; i -= 3 {
		whole = whole[:i] + group + whole[i:]
	}
	if fraction != "" {
		whole += point + fraction
	}
	if v < 0 {
		return "−" + whole
	}
	return whole
}

// spread is the median with the range of the values.
func (l language) spread(s result.Stats) string {
	if s.N == 0 || l.number(s.Min) == l.number(s.Max) {
		return l.median(s)
	}
	return fmt.Sprintf("%s (%s–%s)", l.number(s.Median), l.number(s.Min), l.number(s.Max))
}

func (l language) median(s result.Stats) string {
	if s.N == 0 {
		return "–"
	}
	return l.number(s.Median)
}

func (l language) notMeasured() string { return l.t("not measured", "tidak diukur") }

// join lists names in a sentence.
func (l language) join(names []string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	and := l.t(" and ", " dan ")
	if l.indonesian && last > 1 {
		and = "," + and
	}
	return strings.Join(names[:last], ", ") + and + names[last]
}

// count is a number with a noun. English nouns here form their plural with s.
func (l language) count(n int, english, indonesian string) string {
	if n != 1 {
		english += "s"
	}
	return l.t("%s "+english, "%s "+indonesian, float64(n))
}

func (l language) date(t time.Time) string {
	months := strings.Fields("Januari Februari Maret April Mei Juni Juli Agustus September Oktober November Desember")
	return fmt.Sprintf("%d %s %d", t.Day(), l.t(t.Month().String(), months[t.Month()-1]), t.Year())
}

func (l language) outcome(o result.Outcome) string {
	switch o {
	case result.Met:
		return l.t("met", "terpenuhi")
	case result.Missed:
		return l.t("missed", "tidak terpenuhi")
	case result.Inconclusive:
		return l.t("inconclusive", "tidak konklusif")
	default:
		return l.notMeasured()
	}
}

func (l language) fault(f result.Fault) string {
	return cmp.Or(map[result.Fault]string{
		result.LinkCut:        l.t("One link cut", "Satu tautan putus"),
		result.CablePull:      l.t("Cable pull", "Kabel dicabut"),
		result.OneWay:         l.t("One-way partition", "Partisi satu arah"),
		result.MajorityOff:    l.t("Two of three nodes off", "Dua dari tiga node mati"),
		result.PowerCut:       l.t("Power cut", "Listrik padam"),
		result.Hang:           l.t("Hung node", "Node macet"),
		result.EventMigration: l.t("Migration", "Migrasi"),
	}[f], string(f))
}

func (l language) fencing(method string) string {
	return cmp.Or(map[string]string{
		result.FenceLease: "lease", result.FenceConfigured: l.t("as configured", "sesuai konfigurasi"),
		"redfish": "Redfish", "ipmi": "IPMI", "bmc": "BMC", "ceph": l.t("Ceph blocklist", "blocklist Ceph"),
	}[method], method)
}

// load names the workload of a migration experiment.
func (l language) load(e *result.Experiment) string {
	if e.Kind == result.Stress {
		return l.t("Back and forth", "Bolak-balik")
	}
	return cmp.Or(map[string]string{
		result.Idle:      l.t("Idle", "Tanpa beban"),
		result.Video:     l.t("Video streaming", "Streaming video"),
		result.Download:  l.t("File transfer", "Transfer berkas"),
		result.Dirty:     l.t("Dirty rate %d MiB/s", "Laju dirty %d MiB/s", e.DirtyMiBPS),
		result.Writes:    l.t("Disk writes", "Penulisan disk"),
		result.Transfers: l.t("Streams and downloads", "Stream dan unduhan"),
	}[e.Load], e.Load)
}

// lower puts a label into the middle of a sentence.
func lower(label string) string {
	first, size := utf8.DecodeRuneInString(label)
	return string(unicode.ToLower(first)) + label[size:]
}
