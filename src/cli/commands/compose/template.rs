//! Formats rows as `--format` asks: as a table, as JSON, or by a template such as `{{.Name}}`.

use serde_json::Value;

use crate::error::CliError;

/// Spaces between the columns of a table, as in Docker's.
const GAP: usize = 3;

/// Returns the lines for `rows`. `usual` is the template that the format `table` stands for.
pub(super) fn render(format: &str, usual: &str, rows: &[Value]) -> Result<String, CliError> {
    let (template, is_table) = match format.trim() {
        "json" => return Ok(rows.iter().map(|row| format!("{row}\n")).collect()),
        "" | "table" | "pretty" => (usual, true),
        format => format.strip_prefix("table ").map_or((format, false), |template| (template, true)),
    };
    let template = template.replace("\\t", "\t").replace("\\n", "\n");
    let mut lines: Vec<String> =
        rows.iter().map(|row| fill(&template, |action| field(row, action))).collect::<Result<_, _>>()?;
    if !is_table {
        return Ok(lines.iter().map(|line| format!("{line}\n")).collect());
    }
    lines.insert(0, fill(&template, |action| Some(heading(action.rsplit('.').next()?)))?);
    Ok(align(&lines))
}

/// Replaces each `{{ACTION}}`.
fn fill(template: &str, value: impl Fn(&str) -> Option<String>) -> Result<String, CliError> {
    let mut parts = template.split("{{");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (action, rest) = part.split_once("}}").unwrap_or((part, ""));
        let value = value(action.trim()).ok_or_else(|| {
            CliError::usage(format!("`--format` can't show {{{{{action}}}}}"))
                .because("a template may contain fields, such as {{.Name}}, and {{json .}}")
                .hint("`--format json` shows all fields")
        })?;
        text.extend([value.as_str(), rest]);
    }
    Ok(text)
}

fn field(row: &Value, action: &str) -> Option<String> {
    let (path, is_json) = action.strip_prefix("json ").map_or((action, false), |path| (path.trim(), true));
    let value = match path.strip_prefix('.')? {
        "" => row,
        name => row.get(name)?,
    };
    Some(value.as_str().filter(|_| !is_json).map_or_else(|| value.to_string(), str::to_owned))
}

fn heading(field: &str) -> String {
    match field {
        "RunningFor" => "CREATED".to_owned(),
        "DefaultValue" => "DEFAULT VALUE".to_owned(),
        "PresenceValue" => "ALTERNATE VALUE".to_owned(),
        "ContainerName" => "CONTAINER".to_owned(),
        "ConfigFiles" => "CONFIG FILES".to_owned(),
        _ => field.to_uppercase(),
    }
}

fn align(lines: &[String]) -> String {
    let width = |column| {
        lines.iter().filter_map(|line| line.split('\t').nth(column)).map(|cell| cell.chars().count()).max()
    };
    let columns = lines.first().map_or(0, |line| line.split('\t').count());
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or_default() + GAP).collect();
    let pad = |line: &String| {
        let cells: String =
            line.split('\t').zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.trim_end())
    };
    lines.iter().map(pad).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_are_shown_in_each_format_and_their_values_stay_text() {
        let rows = [json!({"ExitCode": 3, "Name": "web {{.ExitCode}}"})];
        for (format, expected) in [
            ("table", Some("NAME\nweb {{.ExitCode}}\n")),
            (r"table {{.ExitCode}}\t{{ .Name }}", Some("EXITCODE   NAME\n3          web {{.ExitCode}}\n")),
            ("{{json .Name}}={{.ExitCode}}", Some("\"web {{.ExitCode}}\"=3\n")),
            ("json", Some("{\"ExitCode\":3,\"Name\":\"web {{.ExitCode}}\"}\n")),
            ("{{.Nope}}", None),
            ("{{range .}}", None),
        ] {
            assert_eq!(render(format, "{{.Name}}", &rows).ok().as_deref(), expected, "{format}");
        }
    }
}
