// The messages between the page and the worker. Their values come from ../wasm/src/lib.rs.

/** The three parts of a solution's file. The learner edits `own`. */
export interface Source {
  given: string;
  own: string;
  last: string;
}

export interface Exercise {
  name: string;
  title: string;
  starter: Source;
  broken: Source;
}

export interface Job {
  exercise: string;
  source: Source;
  /** The scripts of earlier counterexamples. */
  earlier: string[];
  /** The options `step` and `nodes`, each with its value, if the exercise has them. */
  choices: string[][];
  /** The first call whose start and end the worker reports. Call 0 loads the solution. */
  watched?: number;
  /** A call that is known to hang. It fails with this error. */
  hang?: { call: number; error: string };
}

export interface Progress {
  stage: string;
  done: number;
  total: number;
}

export interface Report {
  stages: { name: string; summary: string }[];
  failure: { stage: string; property: string; evidence: string[]; trace: string[]; script: string } | null;
}

/** The worker's last message. */
export type Outcome =
  | { kind: "catalog"; value: Exercise[] }
  | { kind: "report"; value: Report }
  | { kind: "error"; value: string };

/** The number of a call that has begun or returned. */
export type Position = { kind: "calling" | "called"; value: number };

export type Message = Outcome | Position | { kind: "progress"; value: Progress };
