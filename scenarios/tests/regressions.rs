//! Replays every plan in `scenarios/regressions/`. Each must pass on the production code, and still expose
//! the mutant or reach the coverage mark that it names.

use cairn_core::coverage::Mark;
use scenarios::run::Report;
use scenarios::sweep::explain_command;

use super::*;

fn files() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&directory)
        .expect("scenarios/regressions is there")
        .map(|entry| entry.expect("it can be listed").path())
        .filter(|path| path.extension().is_some_and(|e| e == "json"))
        .collect();
    files.sort();
    files
}

fn run_in_world(plan: &Plan, world: u64, defect: Option<Defect>) -> Report {
    let plan = Plan { seed: plan.seed.wrapping_add(world), ..plan.clone() };
    run(&plan, defect, TraceMode::Off)
}

fn violations(plan: &Plan, world: u64, defect: Option<Defect>) -> Vec<Violation> {
    run_in_world(plan, world, defect).violations
}

/// Returns the problem with a plan file that names no mutant, if any.
fn find_problem_with_mark(file: &PlanFile) -> Option<String> {
    let Some(name) = &file.mark else {
        return Some("names neither a mutant nor a coverage mark; see `cairn-sim replay --marks`".into());
    };
    let reaches_mark = |world| run_in_world(&file.plan, world, None).marks.contains(&Mark::new(name));
    (!(0..FINAL_PLAN_WORLDS).any(reaches_mark))
        .then(|| format!("reaches {name} in none of {FINAL_PLAN_WORLDS} worlds"))
}

/// Returns the problem with a plan file, if any.
fn find_problem(path: &Path) -> Option<String> {
    let file = match PlanFile::load(path) {
        Ok(file) => file,
        Err(error) => return Some(error.to_string()),
    };
    if let Some(violation) = violations(&file.plan, 0, None).first() {
        let explain = explain_command(&format!("--plan {} --defect none", path.display()));
        return Some(format!("the plan fails without a mutant: {violation}\n  {explain}"));
    }
    let Some(defect) = file.defect() else { return find_problem_with_mark(&file) };
    let Some(checker) = file.checker.as_deref() else {
        return Some("names a mutant, but no checker that detects it".into());
    };
    if !HAS_MUTANTS {
        // `cairn-sim mutants --tests` verifies that the checker still detects the mutant.
        return None;
    }
    let is_noticed = (0..FINAL_PLAN_WORLDS).any(|world| {
        violations(&file.plan, world, Some(defect)).first().is_some_and(|v| v.checker == checker)
    });
    (!is_noticed)
        .then(|| format!("{checker} detects {} in none of {FINAL_PLAN_WORLDS} worlds", defect.name()))
}

#[test]
fn regression_plans_pass_and_expose_their_mutants() {
    let files = files();
    assert!(!files.is_empty(), "no plan in scenarios/regressions");
    let problems: Vec<String> = files
        .iter()
        .filter_map(|path| Some(format!("{}: {}", path.display(), find_problem(path)?)))
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn plan_without_a_mutant_must_name_a_mark_that_it_reaches() {
    let mut file = PlanFile::new(Plan::tiny(1));
    assert!(find_problem_with_mark(&file).unwrap().starts_with("names neither"));
    file.mark = Some("raft.leader_diverged".into());
    assert_eq!(find_problem_with_mark(&file).unwrap(), "reaches raft.leader_diverged in none of 20 worlds");
}

#[test]
#[cfg_attr(not(feature = "planted"), ignore = "needs mutants: run `cairn-sim mutants --tests`")]
fn with_mutant_plan_that_no_longer_exposes_its_mutant_is_reported() {
    let quiet = PlanFile {
        defect: Some("rename-keeps-source".into()),
        checker: Some("namespace".into()),
        ..PlanFile::new(Plan { users: vec![Vec::new()], ..Plan::tiny(1) })
    };
    let path = std::env::temp_dir().join(format!("cairn-regression-{}.json", std::process::id()));
    std::fs::write(&path, quiet.to_json()).unwrap();
    let problem = find_problem(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    assert_eq!(problem, "namespace detects rename-keeps-source in none of 20 worlds");
}

#[test]
#[cfg_attr(not(feature = "planted"), ignore = "needs mutants: run `cairn-sim mutants --tests`")]
fn with_mutant_plan_in_the_readme_fails_in_its_first_world() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions/no-read-verify.json");
    let file = PlanFile::load(&path).unwrap();
    let found = violations(&file.plan, 0, file.defect());
    assert!(
        !found.is_empty(),
        "change the plan's seed to a world that fails, and update the README's output"
    );
}
