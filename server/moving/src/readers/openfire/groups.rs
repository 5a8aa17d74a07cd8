//! Openfire's groups. Those that are shown in rosters become shared roster groups.

use super::Openfire;
use crate::model::Record;
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::Row;

/// `uses` is the number of shown groups with the same name in rosters.
const GROUPS: &str = "
    SELECT *, count(*) OVER (PARTITION BY label, is_shown) AS uses FROM (
        SELECT g.groupname, coalesce(nullif(trim(l.propvalue), ''), g.groupname) AS label,
               coalesce(s.propvalue IN ('everybody', 'onlyGroup'), false) AS is_shown,
               coalesce(s.propvalue = 'everybody', false) AS is_visible,
               coalesce(trim(o.propvalue) NOT IN ('', g.groupname), false) AS has_viewers
        FROM ofgroup g
        LEFT JOIN ofgroupprop s ON s.groupname = g.groupname AND s.name = 'sharedRoster.showInRoster'
        LEFT JOIN ofgroupprop l ON l.groupname = g.groupname AND l.name = 'sharedRoster.displayName'
        LEFT JOIN ofgroupprop o ON o.groupname = g.groupname AND o.name = 'sharedRoster.groupList'
    ) AS named ORDER BY groupname";

impl Openfire {
    pub(super) fn read_groups(&self, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT count(DISTINCT groupname) FROM ofgroupprop WHERE groupname NOT IN (SELECT groupname FROM ofgroup)";
        out.skip_many(
            self.database.count(query, &[])?,
            "groups of a directory are not imported: see docs/operators/directories.md",
        )?;
        self.database.each_row(out, "ofgroup", GROUPS, &[], |out, row| self.read_group(row, out))
    }

    fn read_group(&self, row: &Row, out: &mut Output<'_>) -> Outcome {
        if !row.flag("is_shown") {
            return out.skip(
                "groups that are not shown in rosters are not imported: their members would see each other",
            );
        }
        if row.flag("has_viewers") && !row.flag("is_visible") {
            out.skip("a group is shown only to its members here, and no longer to selected other groups")?;
        }
        let group = row.text("groupname")?;
        let label = row.text("label")?;
        // Groups with one name would become one group.
        let name = if row.integer("uses")? == 1 { label.to_owned() } else { format!("{label} ({group})") };
        out.put(Record::Group { name, members: self.members(group)? }.visible_if(row.flag("is_visible")))
    }

    /// The addresses of the members and administrators of a group.
    pub(super) fn members(&self, group: &str) -> Outcome<Vec<String>> {
        let query = "SELECT DISTINCT username FROM ofgroupuser WHERE groupname = $1 ORDER BY username";
        let rows = self.database.rows(query, &[group])?;
        rows.iter().map(|row| Ok(self.address(row.text("username")?))).collect()
    }
}
