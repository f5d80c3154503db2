// The modules that `cargo lab` and `cargo x site` put beside the page, for the type checker.

declare module "*/engine.js" {
  export function ask(request: object): Promise<unknown>;
}
declare module "*/console/vendor/lit-html/lit-html.js" {
  export * from "vendor/lit-html/lit-html.js";
}
declare module "*/lab/encoding.js" {
  export * from "lab/encoding.js";
}
declare module "*/lab/prose.js" {
  export * from "lab/prose.js";
}
declare module "*/console/drawing.js" {
  export * from "console/drawing.js";
}
declare module "*/console/sequence-diagram.js" {
  export * from "console/sequence-diagram.js";
}
declare module "*/console/history.js" {
  export * from "console/history.js";
}
