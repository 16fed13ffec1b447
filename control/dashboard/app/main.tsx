import { render } from "preact";
import { App } from "./shell";

render(<App />, document.body);
