package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"sauh.dev/sauh/internal/study/result"
)

// document is the report on a study, independent of its format. All strings are plain text.
type document struct {
	language
	study    *result.Study
	title    string
	subtitle string
	sections []section
}

// section is a chapter of the report, and a group of slides.
type section struct {
	title string
	// answer holds the sentences that state the chapter's findings. They open the chapter and close its slides, and the
	// first also appears in the summary.
	answer []string
	blocks []block
	// slideTitle is a short title for the slide with the answer.
	slideTitle string
}

// block is a paragraph, list, table or figure. One with a title also becomes a slide, with its text as the notes.
type block struct {
	title string
	// text is a paragraph, or the caption of a table or figure.
	text  string
	items []string
	// rows begin with the header.
	rows [][]string
	// name is the base name of a figure's files.
	name string
	svg  []byte
	// slideOnly leaves it out of the report.
	slideOnly bool
}

func (s *section) paragraph(text string) { s.blocks = append(s.blocks, block{text: text}) }

func (s *section) figure(name, title, caption string, c *canvas) {
	s.blocks = append(s.blocks, block{name: name, title: title, text: caption, svg: c.svg()})
}

// table adds a table, unless it has only its header. With the title "", it is not on a slide.
func (s *section) table(title, caption string, rows [][]string) {
	if len(rows) > 1 {
		s.blocks = append(s.blocks, block{title: title, text: caption, rows: rows})
	}
}

func (s *section) addAnswer(sentence string) { s.answer = append(s.answer, sentence) }

func newDocument(s *result.Study) *document {
	d := &document{indonesian: s.Language == "id", study: s}
	d.title = d.t("Quorum, live migration and high availability in a Sauh cluster",
		"Kuorum, migrasi langsung, dan ketersediaan tinggi pada klaster Sauh")
	place := d.t("Lab on one machine", "Lab pada satu mesin")
	if !s.Lab() {
		place = d.t("Cluster %s", "Klaster %s", s.Environment.Cluster)
	}
	d.subtitle = fmt.Sprintf("%s · %s · Sauh %s · %s",
		place, d.date(s.Begin), s.Environment.Host.Sauh, d.count(int(math.Ceil(s.Seconds/60)), "minute", "menit"))
	var questions []section
	for _, q := range []struct {
		name  string
		build func([]*result.Experiment) section
	}{
		{"quorum", d.quorum},
		{"migration", d.migration},
		{"recovery", d.recovery},
		{"storage", d.storage},
		{"container", d.container},
		{result.IntegrityWorkload, d.integrity},
		{"ksm", d.ksm},
	} {
		all := s.Select(func(e *result.Experiment) bool {
			return e.Topic() == q.name || q.name == result.IntegrityWorkload && hasParallelWrites(e)
		})
		if len(all) == 0 {
			continue
		}
		sec := q.build(all)
		if len(sec.answer) == 0 {
			sec.addAnswer(d.t("This run has no measurement that answers the question.",
				"Studi ini tidak memiliki pengukuran yang menjawab pertanyaan tersebut."))
		}
		if gaps := d.incompleteRemark(all); gaps != "" {
			sec.addAnswer(gaps)
		}
		questions = append(questions, sec)
	}
	d.sections = slices.Concat([]section{d.summary(questions), d.method()}, questions, []section{
		d.threats(), d.appendix(),
	})
	return d
}

// incompleteRemark says how many experiments did not complete all their trials, or returns "".
func (d *document) incompleteRemark(all []*result.Experiment) string {
	counts := map[result.Status]int{}
	for _, e := range all {
		counts[e.Status()]++
	}
	var parts []string
	for _, status := range []result.Status{result.Failed, result.Skipped, result.Incomplete} {
		if counts[status] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", counts[status], d.status(status)))
		}
	}
	if parts == nil {
		return ""
	}
	return d.t("Of %s, %s; the appendix has the details.", "Dari %s, %s; rinciannya ada di lampiran.",
		d.count(len(all), "experiment", "eksperimen"), d.join(parts))
}

func (l language) status(s result.Status) string {
	return map[result.Status]string{
		result.Done: l.t("complete", "selesai"), result.Failed: l.t("failed", "gagal"),
		result.Skipped: l.t("skipped", "dilewati"), result.Incomplete: l.t("incomplete", "belum selesai"),
	}[s]
}

// measured keeps the experiments that have a value of the metric.
func measured(all []*result.Experiment, metric string) []*result.Experiment {
	return slices.DeleteFunc(slices.Clone(all), func(e *result.Experiment) bool { return e.Stats(metric).N == 0 })
}

// byMedian orders experiments by the median of a metric.
func byMedian(metric string) func(a, b *result.Experiment) int {
	return func(a, b *result.Experiment) int { return cmp.Compare(a.Stats(metric).Median, b.Stats(metric).Median) }
}

// storageName returns the storage's type in the lab, and its configured name on the user's cluster.
func (d *document) storageName(name string) string {
	if !d.study.Lab() {
		return name
	}
	return cmp.Or(map[string]string{
		"dir": d.t("Shared directory", "Direktori bersama"), "local": d.t("Local directory", "Direktori lokal"),
		"zfs": "ZFS", "ceph": "Ceph", "nfs": "NFS", "zfs-sync": d.t("Synchronous ZFS", "ZFS sinkron"),
	}[name], name)
}

// The marks before a verdict, which also give a cell its color.
const metMark, missedMark = "✓", "✗"

func (d *document) mark(o result.Outcome) string {
	return map[result.Outcome]string{
		result.Met: metMark + " ", result.Missed: missedMark + " ", result.Inconclusive: "? ",
	}[o]
}

func (d *document) summary(questions []section) section {
	sec := section{title: d.t("Summary", "Ringkasan")}
	rows := [][]string{{
		d.t("Storage", "Penyimpanan"), d.t("Quorum 100\u00a0%%", "Kuorum 100\u00a0%%"),
		d.t("Downtime <\u00a01\u00a0s", "Waktu henti <\u00a01\u00a0s"),
		d.t("Recovery <\u00a02\u00a0min", "Pemulihan <\u00a02\u00a0menit"),
		d.t("No data lost", "Tanpa kehilangan data"), d.t("Verdict", "Kesimpulan"),
	}}
	remark := ""
	for _, v := range d.study.Verdicts() {
		row := []string{d.storageName(v.Storage)}
		for _, c := range v.Criteria {
			text := d.outcome(c.Outcome)
			switch {
			case c.Measured == nil:
			case c.Unit == "%":
				text = d.percent(*c.Measured, 2)
			case c.Unit == "writes":
				text = d.lossCell(c)
			default:
				text = d.number(*c.Measured) + " " + c.Unit
			}
			if row = append(row, d.mark(c.Outcome)+text); c.Outcome == result.Inconclusive {
				remark = d.t(" A question mark means that a trial failed before it had measured the criterion.",
					" Tanda tanya berarti ada percobaan yang gagal sebelum kriteria itu terukur.")
			}
		}
		rows = append(rows, append(row, d.mark(v.Outcome)+d.outcome(v.Outcome)))
	}
	if d.study.BothWorkloads {
		remark += d.t(" Data loss is judged by two workloads, and counts as measured only after a recovery.",
			" Kehilangan data dinilai dengan dua beban, dan baru dianggap terukur setelah ada pemulihan.")
	}
	if restarts := d.study.RestartDowntime(); restarts.N > 0 {
		remark += " " + d.restartRemark(restarts)
	}
	sec.table(d.t("Verdict on the four criteria", "Penilaian terhadap empat kriteria"), d.t(
		"The four criteria for each storage: the share of polls with quorum in normal operation, "+
			"the longest migration downtime, the slowest recovery, and the acknowledged writes that were lost.",
		"Empat kriteria untuk setiap penyimpanan: persentase pemeriksaan dengan kuorum saat operasi normal, "+
			"waktu henti migrasi terlama, pemulihan terlama, dan penulisan terkonfirmasi yang hilang.")+remark, rows)
	items := d.lossRemarks()
	for _, q := range questions {
		items = append(items, q.title+" "+q.answer[0])
	}
	if gaps := d.incompleteRemark(d.study.Experiments); gaps != "" {
		items = append(items, gaps)
	}
	sec.blocks = append(sec.blocks, block{items: items})
	return sec
}

func (d *document) appendix() section {
	sec := section{title: d.t("Appendix: experiments and data", "Lampiran: eksperimen dan data")}
	rows := [][]string{
		{
			d.t("Experiment", "Eksperimen"), d.t("Storage", "Penyimpanan"),
			d.t("Successful trials", "Percobaan berhasil"), "Status",
		},
	}
	var reasons []string
	for _, e := range d.study.Experiments {
		status := d.status(e.Status())
		if e.Status() == result.Failed {
			status = missedMark + " " + status
		}
		rows = append(rows, []string{
			e.Name, d.storageName(e.Storage),
			d.t("%d of %d", "%d dari %d", len(e.Trials)-len(e.Errors()), e.Runs), status,
		})
		for i, t := range e.Trials {
			if t.Error != "" {
				reasons = append(reasons,
					d.t("%s, trial %d, failed: %s", "%s, percobaan %d, gagal: %s", e.Name, i+1, t.Error))
			}
		}
		if e.Skipped != "" {
			reasons = append(reasons, d.t("%s was skipped: %s", "%s dilewati: %s", e.Name, e.Skipped))
		}
	}
	sec.table("", d.t("All experiments, in the order in which they ran.",
		"Semua eksperimen, menurut urutan pelaksanaannya."), rows)
	if reasons != nil {
		sec.paragraph(
			d.t("The program gave these reasons:", "Program memberikan alasan berikut (dalam bahasa Inggris):"),
		)
		sec.blocks = append(sec.blocks, block{items: reasons})
	}
	sec.paragraph(d.t(
		"The directory of this report also holds every trial (study.json), the records of the probes (probes) and the "+
			"logs of the nodes (logs).",
		"Direktori laporan ini juga memuat setiap percobaan (study.json), data mentah probe (probes), "+
			"dan log setiap node (logs)."))
	return sec
}
