// Package verdict reports for each HA resource where it would be recovered and with what data loss, or why it would
// stay down. That report is the resource's verdict.
//
// The package has no prediction rules of its own. Each node does a dry run of recovering and starting the other nodes'
// guests, with the code of a real recovery, and publishes what fails ([StartChecker]). The manager places guests by
// these records, and [Service] runs the manager's planning for a failure of each node. So the verdict and a recovery
// are based on the same facts.
//
// Invariant: nothing here changes a guest, a volume or a replica. Start reading with [Service.Of].
package verdict
